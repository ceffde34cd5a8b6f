_target_: kuiper.attacks.optimal.optimal_ipm
_doc_: ipm with the factor, of either sign, that maximises the aggregator's error
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: Shejwalkar & Houmansadr 2021; ByzFL (Gonzalez et al. 2025)
_also_: {Optimal_InnerProductManipulation: {}}
_uses_rule_: true
_bounds_: {limit: [1.0e-9, null], evaluations: [8, 10000], batches: [1, null]}
_choices_: {knowledge: [omniscient, own]}
_only_with_: {batches: {knowledge: own}}
limit: 10.0
evaluations: 32
knowledge: omniscient
batches: 8
