_target_: kuiper.aggregation.clusters.sign_majority
_doc_: coordinate-wise majority vote on signs, times magnitude (null gives the vote the updates' median norm; the paper has 1, with a learning rate tuned for it)
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n d
_source_: Bernstein et al. 2019
_types_: {magnitude: float}
_bounds_: {magnitude: [0, null]}
magnitude: null
