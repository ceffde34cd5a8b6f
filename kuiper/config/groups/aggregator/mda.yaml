_target_: kuiper.aggregation.subsets.mda
_doc_: minimum-diameter averaging; mean of the n - f updates with the smallest diameter (Garfield's brute)
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d + search
_source_: El Mhamdi et al. 2020, Genuinely distributed
_also_: {MinimumDiameterAveraging: {}, brute: {}, native-brute: {}}
_choices_: {search: [exact, nearest]}
_bounds_: {limit: [1, null]}
_only_with_: {limit: {search: exact}}
search: exact
limit: 200000
