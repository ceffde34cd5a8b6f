_target_: kuiper.optim.schedules.constant
_default_: true
_doc_: constant learning rate
_bounds_: {warmup: [0, null], step_every: [1, null]}
_types_: {step_every: int}
_choices_: {step_every: [epoch]}
_beside_: [step_every]
# steps or rounds over which lr first rises
warmup: 0
# the unit of all lengths above: this many steps or rounds, or an epoch; empty: 1
step_every: null
