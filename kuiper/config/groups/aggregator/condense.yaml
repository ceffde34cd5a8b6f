_target_: kuiper.aggregation.median.condense
_doc_: per coordinate, the median with probability p, otherwise the first update's value (of two middle values Garfield takes the lower, and kuiper their mean)
_needs_: {f: 2, plus: 2}
_trusts_: true
_breakdown_: f < n/2, first update honest
_cost_: n log^2(n) d
_source_: Garfield (Guerraoui et al. 2021)
_bounds_: {p: [0, 1]}
p: 0.9
