_target_: kuiper.privacy.gaussian.Gaussian
_doc_: the server samples clients independently, clips their updates and adds Gaussian noise to the sum; set noise or epsilon
_source_: McMahan et al. 2018 (DP-FedAvg)
_requires_: {dp_accounting: privacy}
_bounds_: {clip: [1.0e-12, null], noise: [0, 1000], epsilon: [0.05, 1000], delta: [1.0e-15, 0.1]}
_choices_: {randomness: [seed, system]}
_types_: {noise: float, epsilon: float, randomness: str}
clip: 1.0
# standard deviation of the noise on the sum, as a multiple of clip; 0 only clips
noise: null
# target for the whole job, instead of noise
epsilon: null
delta: 1.0e-5
# source of noise and cohorts; null is seed in a simulation, and otherwise system
randomness: null
