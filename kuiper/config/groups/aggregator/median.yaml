_target_: kuiper.aggregation.median.median
_doc_: coordinate-wise median
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n log^2(n) d
_source_: Yin et al. 2018
_also_: {CoordinateWiseMedian: {}, cwmed: {}, native-median: {convention: upper}}
_choices_: {convention: [midpoint, lower, upper]}
convention: midpoint
