_target_: kuiper.data.partition.zipf
_doc_: IID labels with sizes proportional to rank^-exponent; exponent 0 gives equal sizes
_per_node_: min_samples
_bounds_: {exponent: [0, 20], min_samples: [1, null]}
exponent: 1.0
min_samples: 1
