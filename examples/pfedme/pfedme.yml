job_name: pfedme
allow: [pfedme]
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
  local_update: {_target_: pfedme.client, proximal: 15.0, inner_steps: 5, personal_lr: 0.05}
  personal_model: {_target_: pfedme.personalize}
  optimizer: {_target_: torch.optim.SGD, lr: 0.05}
