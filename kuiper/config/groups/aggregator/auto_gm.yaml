_target_: kuiper.aggregation.geometric_median.auto_gm
_doc_: auto-weighted geometric median; outliers get weight zero (lamb is a length, and defaults to 4 n times the updates' median distance from their geometric median)
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d
_source_: Li et al. 2021
_types_: {lamb: float}
_bounds_: {lamb: [1.0e-9, null], iterations: [1, null]}
lamb: null
iterations: 100
