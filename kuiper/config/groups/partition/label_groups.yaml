_target_: kuiper.data.partition.label_groups
_doc_: groups of nodes with disjoint classes, IID within each group
_source_: He, Karimireddy & Jaggi 2022
_even_: true
_targets_: classes
_bounds_: {groups: [1, null]}
_most_: {groups: {n: 1}}
groups: 2
