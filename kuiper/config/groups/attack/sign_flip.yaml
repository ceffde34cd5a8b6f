_target_: kuiper.attacks.own.sign_flip
_doc_: negates the node's own message, which in gossip is its whole model; a Byzantine server reverses its last model update
_acts_on_: rows
_source_: Li et al. 2019 (RSA)
_also_: {SignFlippingAttack: {}}
