_target_: kuiper.aggregation.nearest.monna
_doc_: mean of the n - f (or n - 2f) updates nearest a trusted one
_needs_: {f: 2, plus: 1}
_trusts_: true
_breakdown_: f < n/2, reference honest
_cost_: n d
_source_: Farhadkhani et al. 2023
_choices_: {keep: [n-f, n-2f]}
_bounds_: {reference: [0, null]}
_most_: {reference: {n: 1, plus: -1}}
reference: 0
keep: n-f
