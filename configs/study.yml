# Three aggregators under three attacks, with three seeds each: 27 jobs, a few seconds each.
# These attacks are too weak to rank the aggregators; `init --from defence` writes a study that can.
job_name: rules
mode: simulate
study:
  grid:
    aggregator: [average, median, multi_krum]
    attack: [sign_flip, alie, {ipm: {eps: 10}}]
    seed: [1, 2, 3]
job_conf:
  algorithm: parameter_server
  num_workers: 10
  num_byzantine: 3
  dataset: digits
  model: {mlp: {hidden: [64]}}
  optimizer: {sgd: {lr: 0.05, momentum: 0.9}}
  batch_size: 32
  steps: 150
  eval_interval: 10
