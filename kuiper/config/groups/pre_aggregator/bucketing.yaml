_target_: kuiper.aggregation.mixing.bucketing
_doc_: averages random buckets of s updates (s null is the largest size that the aggregator allows)
_needs_: {f: 0, plus: 1}
_breakdown_: that of the next stage at n / s
_cost_: n d
_source_: Karimireddy, He & Jaggi 2022
_also_: {Bucketing: {s: 1}}
_types_: {s: int}
_bounds_: {s: [1, null]}
_divides_: s
_reorders_: true
s: 2
