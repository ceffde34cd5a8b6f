job_name: fedasync
allow: [fedasync]
job_conf:
  algorithm: {fedbuff: {buffer: 1, concurrency: 5, local_steps: 10}}
  num_workers: 10
  devices: lognormal
  rounds: 100
  eval_interval: 10
  dataset: digits
  model: mlp
  server_update: {_target_: fedasync.server}
  optimizer: {_target_: torch.optim.SGD, lr: 0.2}
