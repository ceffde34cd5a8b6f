_target_: kuiper.topology.graphs.complete
_default_: true
_doc_: fully connected graph
_beside_: [weights]
_choices_: {weights: [metropolis, uniform, lazy]}
weights: metropolis
