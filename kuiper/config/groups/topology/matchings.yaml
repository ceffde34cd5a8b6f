_target_: kuiper.topology.changing_graphs.matchings
_doc_: a new random matching at each step
_beside_: [weights]
_choices_: {weights: [metropolis, uniform, lazy]}
weights: metropolis
