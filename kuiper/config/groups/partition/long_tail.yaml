_target_: kuiper.data.partition.long_tail
_doc_: each node's most frequent class is imbalance times as common as its rarest; all samples are used
_targets_: classes
_per_node_: min_samples
_choices_: {rounding: [unbiased, up]}
_bounds_: {imbalance: [1, 1.0e+9], min_samples: [1, null]}
imbalance: 10.0
min_samples: 1
# up repeats the partitions of releases up to 0.3.0, in which node 0 holds a sample of every class
rounding: unbiased
