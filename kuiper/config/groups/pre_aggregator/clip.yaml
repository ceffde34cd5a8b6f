_target_: kuiper.aggregation.clipping.clip
_doc_: clips each update to norm c (c defaults to the median norm)
_needs_: {f: 0, plus: 1}
_keeps_senders_: true
_breakdown_: that of the next stage
_cost_: n d
_source_: Pascanu, Mikolov & Bengio 2013
_also_: {Clipping: {c: 2}}
_types_: {c: float}
_bounds_: {c: [1.0e-12, null]}
c: null
