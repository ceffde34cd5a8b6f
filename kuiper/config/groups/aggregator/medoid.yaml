_target_: kuiper.aggregation.geometric_median.medoid
_doc_: the update with the smallest sum of distances to the others
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d
_source_: Xie, Koyejo & Gupta 2018, Generalized Byzantine-tolerant SGD
_also_: {GeoMed: {}}
