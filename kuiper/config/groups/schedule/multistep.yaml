_target_: kuiper.optim.schedules.multistep
_doc_: multiplies lr by factor at each milestone (in steps or rounds)
_bounds_: {milestones: [0, null], factor: [0, null], warmup: [0, null]}
milestones: []
factor: 0.1
# steps or rounds over which lr first rises
warmup: 0
