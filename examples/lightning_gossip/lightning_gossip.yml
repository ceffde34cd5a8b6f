job_name: lightning-gossip
allow: [classifier]
job_conf:
  algorithm: d_psgd
  topology: ring
  num_workers: 8
  steps: 150
  eval_interval: 15
  dataset: digits
  model: {_target_: classifier.Classifier}
  task: classification
  train_step: lightning
