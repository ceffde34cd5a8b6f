_target_: kuiper.aggregation.nearest.aksel
_doc_: mean of the floor((n + 1) / 2) or n - f updates nearest the coordinate-wise median
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n log^2(n) d
_source_: Boussetta et al. 2021
_choices_: {keep: [majority, n-f]}
keep: majority
