_target_: kuiper.aggregation.geometric_median.geometric_median
_doc_: the point that minimises the sum of distances to the updates
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d
_source_: Pillutla et al. 2022
_types_: {iterations: int}
_bounds_: {nu: [0, null], iterations: [1, null]}
_choices_: {start: [median, zero]}
nu: 1.0e-6
absolute: false
start: median
iterations: null
