_target_: kuiper.aggregation.subsets.smea
_doc_: mean of the n - f updates whose covariance has the smallest top eigenvalue
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d + search
_source_: Allouah et al. 2023, Trilemma
_choices_: {search: [exact, nearest]}
_bounds_: {limit: [1, null]}
_only_with_: {limit: {search: exact}}
search: exact
limit: 20000000  # branches, of which 2 to 20 million take a second
