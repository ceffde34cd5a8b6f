_target_: kuiper.algorithms.synchronous.AllReduce
_doc_: every node steps with the mean of all gradients; equals one process at the aggregate batch
_uses_: [compressor]
_server_: false
_transports_: [mesh, collective]
_attacks_: [rows, labels, inputs, batches]
