_target_: kuiper.topology.changing_graphs.one_peer_exponential
_doc_: node i sends to i + 1, i + 2, i + 4, ... in successive steps; averages exactly if n is a power of 2
_source_: Ying et al. 2021
_beside_: [weights]
_choices_: {weights: [metropolis, uniform, lazy]}
weights: uniform
