_target_: kuiper.optim.schedules.exponential
_doc_: multiplies lr by factor after each step or round, down to floor * lr
_bounds_: {factor: [0, null], floor: [0, 1], warmup: [0, null]}
factor: 0.99
floor: 0.0
# steps or rounds over which lr first rises
warmup: 0
