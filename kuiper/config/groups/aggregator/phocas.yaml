_target_: kuiper.aggregation.trimmed_mean.phocas
_doc_: coordinate-wise mean of the n - f values nearest the trimmed mean
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n log^2(n) d
_source_: Xie et al. 2018, Phocas
