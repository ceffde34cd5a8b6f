# Oort, its two ablations and random selection: 2,000 clients with skewed labels, on phones that are online for a few
# hours a day. See README.md.
job_name: oort
mode: simulate
study:
  grid:
    selector: [random, oort, {oort: {pacer_delta: 0}}, {oort: {alpha: 0}}]
    seed: [1, 2, 3, 4, 5]
job_conf:
  algorithm: {fedavg: {clients_per_round: 50, overcommit: 1.3, local_steps: 20}}
  num_workers: 2000
  dataset: {synthetic: {samples: 100000, test_samples: 5000, features: 64, classes: 20, noise: 2.5}}
  partition: {dirichlet: {alpha: 0.3, rounding: up}}
  model: softmax
  optimizer: {sgd: {lr: 0.002, momentum: 0.9, weight_decay: 0.0005}}
  schedule: {step: {every: 5, factor: 0.95}}
  devices: phones
  availability: diurnal
  batch_size: 30
  rounds: 150
  eval_interval: 2
