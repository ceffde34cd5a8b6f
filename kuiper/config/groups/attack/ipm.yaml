_target_: kuiper.attacks.ipm.ipm
_doc_: inner product manipulation, minus eps times the honest mean
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: Xie, Koyejo & Gupta 2019, equation 3
_also_: {InnerProductManipulation: {eps: 2}, SignFlipping: {eps: 1}}
_bounds_: {eps: [0, null], batches: [1, null]}
_choices_: {knowledge: [omniscient, own]}
_only_with_: {batches: {knowledge: own}}
eps: 0.5
knowledge: omniscient
batches: 8
