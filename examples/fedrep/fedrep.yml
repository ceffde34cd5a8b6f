job_name: fedrep
allow: [fedrep]
job_conf:
  algorithm: {fedper: {clients_per_round: 10, local_steps: 5, weighting: uniform}}
  num_workers: 20
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.1, min_samples: 10}}
  client_holdout: 0.25
  batch_size: 10
  model: mlp
  local_update: {_target_: fedrep.update, head_passes: 3}
  optimizer: {_target_: torch.optim.SGD, lr: 0.05, momentum: 0.5}
