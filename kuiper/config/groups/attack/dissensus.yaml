_target_: kuiper.attacks.dissensus.dissensus
_doc_: pushes a gossip node away from its honest neighbours with eps times their pull
_acts_on_: neighbours
_source_: He, Karimireddy & Jaggi 2022, definition 3
_bounds_: {eps: [0, null]}
eps: 1.0
