job_name: fediir
allow: [fediir]
job_conf:
  algorithm: {fedavg: {exchanges: 2, clients_per_round: 5, local_epochs: 1, weighting: uniform}}
  num_workers: 10
  rounds: 30
  eval_interval: 5
  dataset: digits
  partition: {dirichlet: {alpha: 0.5, min_samples: 20}}
  batch_size: 16
  model: mlp
  local_update: {_target_: fediir.client, penalty: 0.01}
  server_update: {_target_: fediir.server}
  server_message: {_target_: fediir.message}
  optimizer: {_target_: torch.optim.SGD, lr: 0.05, momentum: 0.9}
