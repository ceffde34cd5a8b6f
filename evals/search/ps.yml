# Tune the learning rate and momentum of two aggregators under their worst attack: 16 candidates, 192 jobs.
job_name: search
mode: simulate
study:
  grid: {aggregator: [median, multi_krum], attack: [{alie: {z: null}}, ipm], seed: [1, 2, 3]}
  search:
    space: {optimizer.lr: {log: [0.001, 1]}, optimizer.momentum: [0, 0.9, 0.99]}
    trials: 16
    race: true
    by: validation_top_1
    worst_over: attack
job_conf:
  algorithm: parameter_server
  num_workers: 7
  num_byzantine: 2
  dataset: mnist
  validation: 0.1
  model: {mlp: {hidden: [16]}}
  optimizer: sgd
  batch_size: 32
  steps: 320
  eval_interval: 20
