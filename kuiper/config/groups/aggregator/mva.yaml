_target_: kuiper.aggregation.subsets.mva
_doc_: minimum-variance averaging; mean of the n - f updates with the smallest variance
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d + search
_source_: Yi et al. 2024
_choices_: {search: [exact, nearest]}
_bounds_: {limit: [1, null]}
_only_with_: {limit: {search: exact}}
search: exact
limit: 200000
