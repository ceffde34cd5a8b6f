# Tune the client and server learning rates of FedAdam under its worst attack: 16 candidates, 96 jobs.
job_name: search
mode: simulate
study:
  grid: {attack: [sign_flip, ipm], seed: [1, 2, 3]}
  search:
    space: {optimizer.lr: {log: [0.01, 1]}, server_optimizer.lr: {log: [0.001, 0.3]}}
    trials: 16
    race: true
    by: validation_top_1
    worst_over: attack
job_conf:
  algorithm: {fedavg: {clients_per_round: 20, local_steps: 5}}
  server_optimizer: fedadam
  aggregator: trimmed_mean
  num_workers: 20
  num_byzantine: 3
  dataset: mnist
  partition: {dirichlet: {alpha: 0.3}}
  validation: 0.1
  model: {mlp: {hidden: [16]}}
  optimizer: sgd
  batch_size: 32
  rounds: 40
  eval_interval: 10
