_target_: kuiper.optim.schedules.cosine
_doc_: cosine annealing from lr to floor * lr
_bounds_: {floor: [0, 1], warmup: [0, null]}
floor: 0.0
# steps or rounds over which lr first rises
warmup: 0
