# Needs peft: pip install peft
job_name: flora
allow: [flora]
job_conf:
  algorithm: {fedavg: {clients_per_round: 6, local_steps: 20}}
  num_workers: 6
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 1.0, min_samples: 20}}
  batch_size: 16
  model: {_target_: flora.network, rank: 8}
  running_buffers: ["*.base_layer.weight"]    # frozen for the clients, but the server changes them
  local_update: {_target_: flora.client, ranks: [8, 4, 2]}
  server_update: {_target_: flora.server}
  optimizer: {_target_: torch.optim.SGD, lr: 0.1}
