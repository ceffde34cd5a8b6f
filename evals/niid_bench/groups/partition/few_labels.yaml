_target_: niid_bench.few_labels
_doc_: each node holds a few classes
_bounds_: {count: [1, 10]}
count: 2
