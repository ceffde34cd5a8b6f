_target_: kuiper.attacks.spoof.spoof
_doc_: sends each gossip node a duplicate of its nearest honest neighbour's model
_acts_on_: neighbours
