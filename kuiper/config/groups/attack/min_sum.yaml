_target_: kuiper.attacks.distance.min_sum
_doc_: the largest perturbation within the maximum sum of squared distances between honest messages, as in the paper. The authors' code takes the minimum sum, and runs the direction std or sign
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: Shejwalkar & Houmansadr 2021
_choices_: {direction: [std, unit, sign], knowledge: [omniscient, own]}
_bounds_: {batches: [2, null]}
_only_with_: {batches: {knowledge: own}}
direction: unit
knowledge: omniscient
batches: 8
