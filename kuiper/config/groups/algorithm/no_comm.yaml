_target_: kuiper.algorithms.gossip.NoComm
_doc_: baseline in which nodes train without communicating
_copies_: {worker: 2, node: 3, streamed: 2}
_also_: {local: {}}
_message_: nothing
_uses_: []
_server_: false
_own_models_: true
_rejoins_: true
_attacks_: [rows, labels, inputs, gather, neighbours]
_bounds_: {evaluated_peers: [1, null]}
_types_: {evaluated_peers: int}
evaluated_peers: null
