_target_: kuiper.topology.known_graphs.file
_doc_: graph from a file, optionally weighted; read on the submitting machine
_beside_: [weights]
_choices_: {weights: [metropolis, uniform, lazy, given]}
_types_: {path: str, edges: list, directed: bool}
path: ???
# empty: as a GraphML file says; text has edges both ways
directed: null
edges: null
weights: metropolis
