_target_: kuiper.data.partition.gamma_similarity
_doc_: a fraction gamma of the samples is split IID, the rest sorted by label
_source_: Karimireddy et al. 2020 (SCAFFOLD), section 7
_even_: true
_targets_: classes
_bounds_: {gamma: [0, 1]}
gamma: 0.5
