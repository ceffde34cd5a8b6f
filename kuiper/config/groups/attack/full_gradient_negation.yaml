_target_: kuiper.attacks.ipm.ipm
_doc_: a large negative multiple of the full gradient, estimated by the honest mean
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: Blanchard et al. 2017
_bounds_: {eps: [0, null], batches: [1, null]}
_choices_: {knowledge: [omniscient, own]}
_only_with_: {batches: {knowledge: own}}
eps: 100.0
knowledge: omniscient
batches: 8
