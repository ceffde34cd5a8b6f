_target_: byzfl_split.split
_doc_: gamma_similarity of a random 80% of the training set
_bounds_: {gamma: [0, 1]}
gamma: 0.5
