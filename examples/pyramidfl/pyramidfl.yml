job_name: pyramidfl
allow: [pyramidfl]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 30}}
  num_workers: 10
  rounds: 10
  eval_interval: 1
  dataset: digits
  batch_size: 16
  model: mlp
  devices: {lognormal: {ms_sigma: 1.0}}
  local_update: {_target_: pyramidfl.client}
  server_update: {_target_: pyramidfl.server, target: 1.0, most_steps: "${algorithm.local_steps}"}
  server_message: {_target_: pyramidfl.message}
  optimizer: {_target_: torch.optim.SGD, lr: 0.05}
