_target_: kuiper.aggregation.average.average_finite
_doc_: coordinate-wise mean of the finite values; tolerates missing values, but not attacks
_needs_: {f: 0, plus: 1}
_breakdown_: "0"
_cost_: n d
_source_: AggregaThor (Damaskinos et al. 2019)
