_target_: kuiper.attacks.own.reverse
_doc_: multiplies the node's own message by -c
_acts_on_: rows
_source_: Garfield (Guerraoui et al. 2021)
c: 100.0
