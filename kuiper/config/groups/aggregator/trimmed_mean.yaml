_target_: kuiper.aggregation.trimmed_mean.trimmed_mean
_doc_: coordinate-wise mean without the f lowest and f highest values
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n log^2(n) d
_source_: Yin et al. 2018
_also_: {TrMean: {}, CoordinateWiseTrimmedMean: {}, cwtm: {}}
