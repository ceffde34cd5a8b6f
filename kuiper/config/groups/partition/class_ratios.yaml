_target_: kuiper.data.partition.class_ratios
_doc_: splits each class among the nodes in uniformly random ratios
_targets_: classes
_per_node_: min_samples
_choices_: {rounding: [unbiased, up]}
_bounds_: {min_samples: [1, null]}
min_samples: 1
# up repeats the partitions of releases up to 0.3.0, in which node 0 holds a sample of every class
rounding: unbiased
