_target_: kuiper.topology.graphs.two_cliques
_doc_: two cliques joined by a few bridge edges
_beside_: [weights]
_bounds_: {bridges: [1, null]}
_choices_: {weights: [metropolis, uniform, lazy]}
bridges: 1
weights: metropolis
