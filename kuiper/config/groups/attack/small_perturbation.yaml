_target_: kuiper.attacks.perturbation.small_perturbation
_doc_: the honest mean plus the largest shift, in one or all coordinates, that the aggregator still selects
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: El Mhamdi, Guerraoui & Rouault 2018, section 3
_uses_rule_: true
_types_: {coordinate: int}
_bounds_: {coordinate: [0, null], evaluations: [8, 10000], batches: [2, null]}
_choices_: {changed: [one, all], knowledge: [omniscient, own]}
_only_with_: {batches: {knowledge: own}, coordinate: {changed: one}}
changed: one
coordinate: null
evaluations: 32
knowledge: omniscient
batches: 8
