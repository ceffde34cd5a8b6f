_target_: kuiper.attacks.dissensus.echo
_doc_: returns each gossip node's own model, which isolates subgraphs connected only through attackers
_acts_on_: neighbours
