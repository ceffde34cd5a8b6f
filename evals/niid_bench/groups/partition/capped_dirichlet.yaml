_target_: niid_bench.capped_dirichlet
_doc_: Dirichlet proportions of each class, among the nodes with less than an equal share
_bounds_: {alpha: [1.0e-3, null]}
alpha: 0.5
