_target_: kuiper.aggregation.clusters.sign_majority
_doc_: coordinate-wise majority vote on signs
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n d
_source_: Bernstein et al. 2019
