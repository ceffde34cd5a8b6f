_target_: kuiper.aggregation.caf.caf
_doc_: covariance filter; down-weights updates along the direction of largest variance
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d
_source_: Allouah et al. 2025
