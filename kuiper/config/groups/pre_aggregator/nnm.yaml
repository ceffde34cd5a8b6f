_target_: kuiper.aggregation.mixing.nnm
_doc_: nearest-neighbour mixing; replaces each update with the mean of its n - f nearest updates
_needs_: {f: 2, plus: 1}
_breakdown_: f < n/2
_cost_: n^2 d
_source_: Allouah et al. 2023, Fixing by mixing
_also_: {NearestNeighborMixing: {}}
