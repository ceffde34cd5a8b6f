job_name: fedsam
allow: [fedsam]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 10}}
  num_workers: 10
  rounds: 20
  eval_interval: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.5}}
  model: mlp
  task: classification
  train_step: {_target_: fedsam.step, rho: 0.1}
  optimizer: {sgd: {lr: 0.1}}
