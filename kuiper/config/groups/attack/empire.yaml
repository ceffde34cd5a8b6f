_target_: kuiper.attacks.ipm.ipm
_doc_: Garfield's name for ipm, with its default eps
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: Xie, Koyejo & Gupta 2019, equation 3
_bounds_: {eps: [0, null], batches: [1, null]}
_choices_: {knowledge: [omniscient, own]}
_only_with_: {batches: {knowledge: own}}
eps: 10.0
knowledge: omniscient
batches: 8
