job_name: apfl
allow: [apfl]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 10, weighting: uniform}}
  num_workers: 20
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.1, min_samples: 10}}
  client_holdout: 0.25
  batch_size: 10
  model: mlp
  task: classification
  local_update: {_target_: apfl.client, alpha: 0.5}
  evaluate: {_target_: apfl.evaluate, alpha: "${local_update.alpha}"}
  optimizer: {_target_: torch.optim.SGD, lr: 0.1}
