_target_: kuiper.topology.graphs.chain
_doc_: path graph; connects node i to node i + 1
_beside_: [weights]
_choices_: {weights: [metropolis, uniform, lazy]}
weights: metropolis
