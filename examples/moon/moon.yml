job_name: moon
allow: [moon]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 10}}
  num_workers: 10
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.5}}
  model: mlp
  local_update: {_target_: moon.update, mu: 1.0, temperature: 0.5}
  optimizer: {_target_: torch.optim.SGD, lr: 0.05, momentum: 0.9, weight_decay: 0.00001}
