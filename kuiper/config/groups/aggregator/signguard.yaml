_target_: kuiper.aggregation.clusters.signguard
_doc_: filters updates by norm and sign statistics, clips them to the median norm and averages. It clusters the signs of all coordinates by 2-means, which always drops a cluster; the authors' mean shift on a random part may keep more updates, honest or not
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n d
_source_: Xu et al. 2022
