# Four backdoors and no attack against six aggregators on MNIST, with three seeds each: 90 simulations of federated
# averaging with a small CNN. The attacks are in groups/attack. See README.md.
job_name: backdoors
mode: simulate
study:
  grid:
    attack: [unattacked, pixel, replacement, distributed, neurotoxin]
    aggregator: [average, {clip_noise: {c: 0.4, sigma: 0.002}}, {rlr: {threshold: 4}}, foolsgold, flame, fltrust_root]
    seed: [1, 2, 3]
  parallel: 1
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, overcommit: 1.0, local_steps: 4, weighting: uniform}}
  selector: random
  num_workers: 40
  num_byzantine: 4
  f: 16  # 4 of the 10 clients of a round; for these aggregators it only bounds the updates that may be non-finite
  dataset: mnist
  partition: {dirichlet: {alpha: 0.9, rounding: up}}
  model: {convnet: {dropout: 0}}
  optimizer: {sgd: {lr: 0.1}}
  batch_size: 16
  rounds: 30
  eval_interval: 30
