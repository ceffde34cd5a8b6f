job_name: heterofl
allow: [heterofl]
job_conf:
  algorithm: {local_only: {local_steps: 5}}    # only the slices travel
  num_workers: 9
  rounds: 20
  eval_interval: 2
  dataset: digits
  client_holdout: 0.25
  batch_size: 16
  model: {_target_: heterofl.network, width: 64}
  local_update: {_target_: heterofl.client}
  server_update: {_target_: heterofl.server}
  server_message: {_target_: heterofl.message, widths: [64, 32, 16]}
  evaluate: {_target_: heterofl.evaluate}
  primary_metric: top_1
  optimizer: {_target_: torch.optim.SGD, lr: 0.2}
