_target_: kuiper.attacks.distance.min_max
_doc_: the largest perturbation within the maximum distance between honest messages. The authors' code runs the direction std or sign
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: Shejwalkar & Houmansadr 2021
_choices_: {direction: [std, unit, sign], knowledge: [omniscient, own]}
_bounds_: {batches: [2, null]}
_only_with_: {batches: {knowledge: own}}
direction: unit
knowledge: omniscient
batches: 8
