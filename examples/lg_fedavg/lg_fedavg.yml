job_name: lg_fedavg
allow: [lg_fedavg]
job_conf:
  algorithm: {fedavg: {clients_per_round: 6, local_steps: 10}}
  num_workers: 6
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.5, min_samples: 20}}
  client_holdout: 0.25
  batch_size: 16
  model: {_target_: lg_fedavg.Head}
  local_update: {_target_: lg_fedavg.client, lr: 0.2}
  evaluate: {_target_: lg_fedavg.evaluate}
  primary_metric: top_1
