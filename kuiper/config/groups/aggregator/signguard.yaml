_target_: kuiper.aggregation.clusters.signguard
_doc_: filters updates by norm, and by mean shift on the signs of a random tenth of the coordinates; clips them to the median norm and averages
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n d
_source_: Xu et al. 2022
