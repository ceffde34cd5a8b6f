_target_: kuiper.selection.oort.Oort
_doc_: prefers clients with high loss and short round times, and explores untried clients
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
# part of a round's clients that were never tried: before the first round, times this in each, at least
exploration_factor: 0.9
exploration_decay: 0.95
exploration_min: 0.2
# exponent of the penalty for slow clients; 0: none
alpha: 2.0
# percentile of durations above which a client is slow; 100: none is
round_threshold: 10.0
# the pacer changes that percentile by so much, after so many rounds; 0: never
pacer_delta: 5.0
pacer_step: 20
# quantile at which high utilities are clipped
clip_bound: 0.98
# k tried clients are drawn from those with at least this part of the (k + 1)-th best score
cut_off_util: 0.7
# k clients never tried are drawn from the k times this many with the most samples
sample_window: 5.0
# a client selected more often is left out; -1: none is. At most this part of all are
blacklist_rounds: -1
blacklist_max_len: 0.3
# on utilities, as a multiple of their mean
noise: 0.0
