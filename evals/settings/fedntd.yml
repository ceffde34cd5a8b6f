# The FedAvg baseline of FedNTD (Lee et al., NeurIPS 2022).
job_name: fedntd
mode: simulate
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_epochs: 5}}
  num_workers: 100
  dataset: {cifar10: {augment: [random_crop_black, random_flip, cutout]}}
  partition: {shards: {shards_per_node: 2}}
  model: {fedavg_cnn: {padding: 2}}
  optimizer: {sgd: {lr: 0.01, momentum: 0.9, weight_decay: 1.0e-5}}
  schedule: {exponential: {factor: 0.99}}
  scores: [per_class]
  batch_size: 50
  rounds: 200
  eval_interval: 1
