_target_: kuiper.aggregation.average.average
_default_: true
_doc_: arithmetic mean; not robust
_needs_: {f: 0, plus: 1}
_breakdown_: "0"
_cost_: n d
_source_: Polyak & Juditsky 1992
_also_: {mean: {}}
