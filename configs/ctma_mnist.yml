# Get the data first: python manager.py download mnist
# Double momentum under attack, with the settings of the CTMA study (Dahan & Levy 2024): 8 of 17 workers send the opposite
# of their momentum, and the aggregator is the median boosted by CTMA. The study also has, as options here:
#   -o aggregator=X      {ctma: {base: trimmed_mean, ties: all}}, median, trimmed_mean, {rfa: {nu: 0.1}}, average
#   -o pre_aggregator=X  [nnm], [{bucketing: {s: null}}], before any of them
#   -o attack=X          label_flip, {ipm: {eps: 0.5}} (called empire there), {alie: {z: null}} (little)
#   -o 'worker_momentum={damped: {beta: 0.9, clip: 2.0, start: gradient}}' -o optimizer=sgd, its other optimiser
# What differs: float32 (there float64); a worker has a shard of its own (there chunks of one shuffled batch); BatchNorm's
# statistics are estimated anew at each evaluation.
# Simulated with `ties: exact` and seeds 1, 2 and 3: 88.5, 88.8 and 88.0 % after 100 steps, and 95.0 % with each of them after 883, the end. With
# damped momentum (`start: zero`) and sgd instead 83.1, 83.4 and 82.1 %, and 93.5, 95.4 and 95.0 %.
job_name: ctma-mnist
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: parameter_server
  worker_momentum: {mu2: {clip: 2.0}}  # each gradient is clipped to this norm
  optimizer: {anytime: {lr: 0.1}}
  aggregator: {ctma: {base: median, ties: all}}
  attack: sign_flip
  num_workers: 17
  num_byzantine: 8
  dataset: mnist
  model: simple_cnn
  buffers: reestimate
  batch_size: 4
  epochs: 1                            # 883 steps
  eval_interval: 20
  seed: 1
