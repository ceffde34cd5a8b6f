_target_: kuiper.topology.changing_graphs.in_turn
_doc_: cycles through a list of graphs, one per step
_beside_: [weights]
_choices_: {weights: [metropolis, uniform, lazy]}
graphs: [ring, star]
weights: metropolis
