_target_: kuiper.aggregation.neighbours.clipped_gossip
_doc_: gossip averaging with neighbours' models clipped to radius tau around the node's own
_needs_: {f: 1, plus: 1}
_trusts_: true
_breakdown_: depends on the graph
_cost_: n d
_source_: He, Karimireddy & Jaggi 2022, equations 4 and 5
_also_: {self_centered_clipping: {tau: 1.0}, scclip: {tau: 1.0}}
_bounds_: {reference: [0, null], tau: [0, null]}
_types_: {tau: float}
_most_: {reference: {n: 1, plus: -1}}
reference: 0
tau: null
