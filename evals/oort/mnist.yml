# Guided selection on real data: MNIST over 2,000 clients with skewed labels, 30 images each on average. See README.md.
job_name: oort-mnist
mode: simulate
study:
  grid:
    selector: [random, oort, {oort: {pacer_delta: 0}}, {oort: {alpha: 0}}]
    seed: [1, 2, 3, 4, 5]
job_conf:
  algorithm: {fedavg: {clients_per_round: 100, overcommit: 1.3, local_steps: 3}}
  num_workers: 2000
  dataset: mnist
  partition: {dirichlet: {alpha: 0.3}}
  model: {mlp: {hidden: [32]}}
  optimizer: {sgd: {lr: 0.04, momentum: 0.9, weight_decay: 0.0005}}
  schedule: {step: {every: 5, factor: 0.95}}
  devices: phones
  availability: diurnal
  batch_size: 10
  rounds: 120
  eval_interval: 2
