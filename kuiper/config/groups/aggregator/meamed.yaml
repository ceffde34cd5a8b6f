_target_: kuiper.aggregation.median.meamed
_doc_: coordinate-wise mean of the n - f values nearest the median
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n log^2(n) d
_source_: Xie et al. 2018, Generalized
_also_: {averaged_median: {}}
