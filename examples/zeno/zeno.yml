job_name: zeno
allow: [zeno]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 10}}
  num_workers: 10
  num_byzantine: 6
  attack: sign_flip
  rounds: 20
  eval_interval: 2
  dataset: digits
  model: mlp
  local_update: {_target_: zeno.client}
  server_update: {_target_: zeno.server, attackers: "${num_byzantine}", workers: "${num_workers}"}
  optimizer: {_target_: torch.optim.SGD, lr: 0.2}
