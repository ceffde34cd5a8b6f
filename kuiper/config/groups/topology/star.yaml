_target_: kuiper.topology.graphs.star
_doc_: connects node 0 to every other node
_beside_: [weights]
_choices_: {weights: [metropolis, uniform, lazy]}
weights: metropolis
