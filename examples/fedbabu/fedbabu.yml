job_name: fedbabu
allow: [fedbabu]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 10}}
  num_workers: 20
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.1, min_samples: 10}}
  client_holdout: 0.25
  batch_size: 10
  model: mlp
  local_update: {_target_: fedbabu.update}
  personal_model: {_target_: fedbabu.fine_tune, batch_size: "${batch_size}", epochs: 5, lr: 0.001}
  optimizer: {_target_: torch.optim.SGD, lr: 0.1}
