_target_: kuiper.optim.schedules.multistep
_doc_: multiplies lr by factor at each milestone (in steps or rounds)
_bounds_: {milestones: [0, null], factor: [0, null], warmup: [0, null], step_every: [1, null]}
_types_: {milestones: list, step_every: int}
_choices_: {step_every: [epoch]}
_beside_: [step_every]
milestones: ???
factor: 0.1
# steps or rounds over which lr first rises
warmup: 0
# the unit of all lengths above: this many steps or rounds, or an epoch; empty: 1
step_every: null
