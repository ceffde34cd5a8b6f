_target_: kuiper.optim.local_dp.Gaussian
_doc_: clients clip their updates and add Gaussian noise; the recorded epsilon covers updates only, not losses, sample counts or utilities
_source_: Dwork & Roth 2014, appendix A; Balle & Wang 2018, theorem 8
_bounds_: {clip: [1.0e-12, null], noise: [0, null], delta: [1.0e-300, 0.999999]}
_choices_: {randomness: [seed, system]}
_types_: {randomness: str}
clip: 1.0
# standard deviation of the noise, as a multiple of clip
noise: 1.0
delta: 1.0e-5
# source of the noise; null is seed in a simulation, and otherwise system
randomness: null
