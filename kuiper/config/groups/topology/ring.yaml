_target_: kuiper.topology.graphs.ring
_doc_: connects node i to node i + 1 modulo n
_beside_: [weights]
_choices_: {weights: [metropolis, uniform, lazy]}
weights: metropolis
