# Oort with 0%, 10% and 25% corrupted clients. Its authors give a blacklist of 50 rounds for their Figure 15,
# and Plato's default is 10. Corrupted clients arrive at the time of their devices, as in any attack on data. See docs/reproductions.md.
job_name: oort-blacklist
mode: simulate
study:
  together:
    - num_byzantine: [0, 200, 500]
      attack: [none, label_flip, label_flip]
  grid:
    selector: [random, {oort: {blacklist_rounds: 50}}, {oort: {blacklist_rounds: 10}}]
    seed: [1, 2, 3]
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
  checkpoint_interval: 50
