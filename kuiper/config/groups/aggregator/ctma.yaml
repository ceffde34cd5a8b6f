_target_: kuiper.aggregation.nearest.ctma
_doc_: centered trimmed meta-aggregator; mean of the n - f updates nearest a base aggregator's result
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2, and the base's
_cost_: n^2 d + base
_source_: Dahan & Levy 2024
_rules_: [base]
_choices_: {ties: [exact, all]}
base: geometric_median
# the base sees the updates after nearest-neighbour mixing; the original updates are trimmed
nnm: false
# exact keeps n - f updates; all also keeps those that tie with the last one, as the authors' code does
ties: exact
