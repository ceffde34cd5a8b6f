job_name: fedamp
allow: [fedamp]
job_conf:
  algorithm: {local_only: {local_steps: 5}}
  num_workers: 10
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.5, min_samples: 20}}
  client_holdout: 0.25
  batch_size: 16
  model: mlp
  local_update: {_target_: fedamp.client, proximal: 1.0}
  server_update: {_target_: fedamp.server}
  server_message: {_target_: fedamp.message, alpha: 1.0, sigma: 10.0}
  optimizer: {_target_: torch.optim.SGD, lr: 0.1}
