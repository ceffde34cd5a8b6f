# Guided selection among 14,000 clients, as many as OpenImage has, with 10, 100 and 1,000 of them in a round. See README.md.
job_name: oort-large
mode: simulate
study:
  grid:
    algorithm.clients_per_round: [10, 100, 1000]
    selector: [random, oort, {oort: {pacer_delta: 0}}, {oort: {alpha: 0}}]
    seed: [1, 2, 3, 4, 5]
  exclude:
    - {algorithm.clients_per_round: 1000, selector: [{oort: {pacer_delta: 0}}, {oort: {alpha: 0}}]}
    - {algorithm.clients_per_round: 1000, seed: [4, 5]}
job_conf:
  algorithm: {fedavg: {overcommit: 1.3, local_steps: 20}}
  num_workers: 14000
  dataset: {synthetic: {samples: 700000, test_samples: 5000, features: 64, classes: 20, noise: 2.5}}
  partition: {dirichlet: {alpha: 0.3, rounding: up}}
  model: softmax
  optimizer: {sgd: {lr: 0.002, momentum: 0.9, weight_decay: 0.0005}}
  schedule: {step: {every: 5, factor: 0.95}}
  devices: phones
  availability: diurnal
  batch_size: 30
  rounds: 150
  eval_interval: 2
