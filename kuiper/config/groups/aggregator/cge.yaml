_target_: kuiper.aggregation.nearest.cge
_doc_: comparative gradient elimination; mean of the n - f updates with the smallest norms
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n d
_source_: Gupta, Liu & Vaidya 2021
_also_: {ComparativeGradientElimination: {}}
