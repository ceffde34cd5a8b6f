_target_: kuiper.topology.random_graphs.erdos_renyi
_doc_: random graph with independent edges; probability defaults to 2 ln(n) / n
_source_: Erdos & Renyi 1959
_beside_: [weights]
_bounds_: {probability: [0, 1]}
_types_: {probability: float}
_choices_: {weights: [metropolis, uniform, lazy]}
probability: null
weights: metropolis
