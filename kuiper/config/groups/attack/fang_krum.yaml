_target_: kuiper.attacks.fang.fang_krum
_doc_: -lambda times the sign of the honest mean, with the largest lambda that Krum still selects
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: Fang et al. 2020, section 4.2
_also_: {adaptive: {}}
_choices_: {knowledge: [omniscient, own]}
_bounds_: {threshold: [1.0e-300, null], batches: [2, null]}
_only_with_: {batches: {knowledge: own}}
threshold: 1.0e-5
knowledge: omniscient
batches: 8
