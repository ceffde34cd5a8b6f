_target_: kuiper.selection.round_robin.RoundRobin
_doc_: the least recently selected clients
