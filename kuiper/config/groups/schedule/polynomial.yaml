_target_: kuiper.optim.schedules.polynomial
_doc_: polynomial decay from lr to floor * lr; power 1 is linear
_bounds_: {power: [0, null], floor: [0, 1], warmup: [0, null]}
power: 1.0
floor: 0.0
# steps or rounds over which lr first rises
warmup: 0
