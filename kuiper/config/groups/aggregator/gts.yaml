_target_: kuiper.aggregation.neighbours.gts
_doc_: gossip averaging without the f neighbours farthest from the node's own model
_needs_: {f: 1, plus: 1}
_trusts_: true
_breakdown_: depends on the graph
_cost_: n d
_source_: Gaucher, Dieuleveut & Hendrikx 2025
_also_: {remove_f_farthest: {}}
_bounds_: {reference: [0, null]}
_most_: {reference: {n: 1, plus: -1}}
reference: 0
