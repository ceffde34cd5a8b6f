job_name: gan
allow: [gan]
job_conf:
  algorithm: {fedavg: {clients_per_round: 4, local_steps: 10}}
  num_workers: 4
  rounds: 50
  eval_interval: 5
  dataset: digits
  model: {_target_: gan.GAN}
  local_update: {_target_: gan.update, lr: 0.001}
  evaluate: {_target_: gan.evaluate}
  primary_metric: {energy_distance: min}
