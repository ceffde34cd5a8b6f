_target_: kuiper.aggregation.geometric_median.geometric_median
_doc_: three Weiszfeld iterations from zero, as in ByzFL (the smoothing nu defaults to a tenth of the median norm)
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d
_source_: Pillutla et al. 2022
_also_: {GeometricMedian: {nu: 0.1}}
_types_: {nu: float, iterations: int}
_bounds_: {nu: [0, null], iterations: [1, null]}
_choices_: {start: [median, zero]}
nu: null
absolute: true
start: zero
iterations: 3
