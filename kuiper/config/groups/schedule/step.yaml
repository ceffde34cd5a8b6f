_target_: kuiper.optim.schedules.step_decay
_doc_: multiplies lr by factor at intervals of `every` steps or rounds, down to floor * lr; ahead moves each decay earlier
_bounds_: {every: [1, null], factor: [0, null], floor: [0, 1], ahead: [0, null], warmup: [0, null], step_every: [1, null]}
_types_: {step_every: int}
_choices_: {step_every: [epoch]}
_beside_: [step_every]
every: 5
factor: 0.95
floor: 0.0
# steps or rounds by which each drop comes sooner; 1: Kuiper's
ahead: 0
# steps or rounds over which lr first rises
warmup: 0
# the unit of all lengths above: this many steps or rounds, or an epoch; empty: 1
step_every: null
