job_name: fedrod
allow: [fedrod]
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
  local_update: {_target_: fedrod.client, gamma: 1.0}
  personal_model: {_target_: fedrod.personalize}
  optimizer: {_target_: torch.optim.SGD, lr: 0.1}
