job_name: zeno
allow: [zeno]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 10}}
  num_workers: 10
  num_byzantine: 6
  attack: sign_flip
  rounds: 20
  eval_interval: 2
  dataset: {_target_: zeno.load}
  model: mlp
  server_update: {_target_: zeno.server, drop: 6, data: {_target_: zeno.server_data}}
  optimizer: {_target_: torch.optim.SGD, lr: 0.2}
