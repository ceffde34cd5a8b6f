job_name: subgraphs
allow: [subgraphs]
job_conf:
  algorithm: {fedavg: {clients_per_round: 4, local_steps: 5}}
  num_workers: 4
  rounds: 20
  eval_interval: 2
  client_dataset: {_target_: subgraphs.load}
  batch_size: 16
  model: {_target_: subgraphs.GCN}
  train_step: {_target_: subgraphs.step}
  evaluate: {_target_: subgraphs.evaluate}
  primary_metric: top_1
  optimizer: {_target_: torch.optim.SGD, lr: 0.2}
