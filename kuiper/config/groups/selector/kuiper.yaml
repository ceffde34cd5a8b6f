_target_: kuiper.selection.oort.Oort
_doc_: Kuiper's name for oort
_source_: Lai et al. 2021
_bounds_:
  exploration_factor: [0, 1]
  exploration_decay: [0, 1]
  exploration_min: [0, 1]
  alpha: [0, null]
  round_threshold: [0, 100]
  pacer_delta: [0, 100]
  pacer_step: [1, null]
  clip_bound: [0, 1]
  cut_off_util: [0, 1]
  sample_window: [1, null]
  blacklist_rounds: [-1, null]
  blacklist_max_len: [0, 1]
  noise: [0, null]
exploration_factor: 0.9
exploration_decay: 0.95
exploration_min: 0.2
alpha: 2.0
round_threshold: 10.0
pacer_delta: 5.0
pacer_step: 20
clip_bound: 0.98
cut_off_util: 0.7
sample_window: 5.0
blacklist_rounds: -1
blacklist_max_len: 0.3
noise: 0.0
