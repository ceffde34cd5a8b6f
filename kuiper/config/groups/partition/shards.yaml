_target_: kuiper.data.partition.shards
_doc_: sorts by label, cuts into equal shards and gives each node shards_per_node of them
_source_: McMahan et al. 2017
_even_: true
_targets_: classes
_per_node_: shards_per_node
_bounds_: {shards_per_node: [1, null]}
shards_per_node: 2
