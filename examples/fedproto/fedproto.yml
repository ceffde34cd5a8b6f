job_name: fedproto
allow: [fedproto]
job_conf:
  algorithm: {local_only: {local_steps: 5}}
  num_workers: 10
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.5, min_samples: 20}}
  client_holdout: 0.25
  batch_size: 16
  model: {mlp: {hidden: [64], norm: batch}}
  local_update: {_target_: fedproto.client, weight: 1.0}
  server_update: {_target_: fedproto.server}
  server_message: {_target_: fedproto.message}
  evaluate: {_target_: fedproto.evaluate}
  primary_metric: top_1
  optimizer: {_target_: torch.optim.SGD, lr: 0.1}
