_target_: kuiper.aggregation.clipping.centered_clipping
_doc_: mean of the updates after clipping them to radius tau around the previous aggregate (tau defaults to their median distance from it)
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d
_source_: Karimireddy, He & Jaggi 2021
_also_: {CenteredClipping: {iterations: 1, tau: 100}}
_types_: {tau: float}
_bounds_: {tau: [1.0e-12, null], iterations: [1, null]}
tau: null
iterations: 3
