# The median baseline of GAS (Liu et al., ICML 2023) under the attack LIE, with the defaults of its repository.
job_name: gas
mode: simulate
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_epochs: 1}}
  num_workers: 100
  num_byzantine: 20
  selector: random
  attack: {alie: {z: 1.5}}
  aggregator: median
  dataset: {cifar10: {augment: [random_crop_black, random_flip]}}
  partition: {dirichlet: {alpha: 0.5, sizes: capped, min_samples: 10}}
  model: cifar_resnet
  optimizer: {adam: {lr: 0.001}}
  batch_size: 32
  rounds: 10
  eval_interval: 1
