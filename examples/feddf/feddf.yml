job_name: feddf
allow: [feddf]
job_conf:
  algorithm: {fedavg: {clients_per_round: 5, local_steps: 20}}
  num_workers: 10
  rounds: 10
  eval_interval: 1
  dataset: {_target_: feddf.load}
  partition: {dirichlet: {alpha: 0.5, min_samples: 20}}
  batch_size: 16
  model: {_target_: feddf.network}
  server_update: {_target_: feddf.server, public: {_target_: feddf.public_images}}
  optimizer: {_target_: torch.optim.SGD, lr: 0.1}
