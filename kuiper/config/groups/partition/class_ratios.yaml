_target_: kuiper.data.partition.class_ratios
_doc_: splits each class among the nodes in uniformly random ratios
_targets_: classes
_per_node_: min_samples
_bounds_: {min_samples: [1, null]}
min_samples: 1
