_target_: kuiper.optim.schedules.exponential
_doc_: multiplies lr by factor after each step or round, down to floor * lr
_bounds_: {factor: [0, null], floor: [0, 1], warmup: [0, null], step_every: [1, null]}
_types_: {step_every: int}
_choices_: {step_every: [epoch]}
_beside_: [step_every]
factor: 0.99
floor: 0.0
# steps or rounds over which lr first rises
warmup: 0
# the unit of all lengths above: this many steps or rounds, or an epoch; empty: 1
step_every: null
