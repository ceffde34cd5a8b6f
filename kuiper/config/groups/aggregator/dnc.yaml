_target_: kuiper.aggregation.caf.dnc
_doc_: divide and conquer; drops the f updates with the largest projections on the top singular vector of sampled coordinates
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2, attackers that agree
_cost_: n d + n^2 coordinates
_source_: Shejwalkar & Houmansadr 2021
_bounds_: {iterations: [1, null], coordinates: [1, null]}
iterations: 1
coordinates: 10000
