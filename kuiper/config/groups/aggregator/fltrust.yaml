_target_: kuiper.aggregation.clusters.fltrust
_doc_: mean of the updates, rescaled to a trusted update's norm and weighted by cosine similarity to it
_needs_: {f: 2, plus: 1}
_trusts_: true
_breakdown_: f < n/2, reference honest
_cost_: n^2 d
_source_: Cao et al. 2021
_bounds_: {reference: [0, null]}
_most_: {reference: {n: 1, plus: -1}}
reference: 0
