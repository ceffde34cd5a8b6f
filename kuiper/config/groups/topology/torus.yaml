_target_: kuiper.topology.graphs.torus
_doc_: two-dimensional grid with wrap-around
_beside_: [weights]
_bounds_: {rows: [2, null]}
_types_: {rows: int}
_choices_: {weights: [metropolis, uniform, lazy]}
rows: null
weights: metropolis
