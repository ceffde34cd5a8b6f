# The FedAvg baseline of FedACG (Kim et al., CVPR 2024), in float32. For the authors' own split, write
# `partition: {client_map: {path: FILE}}` with client_data/CIFAR100/balanced/dirichlet0.3_clients100.txt of their repository.
job_name: fedacg
mode: simulate
job_conf:
  algorithm: {fedavg: {clients_per_round: 5, local_epochs: 5}}
  num_workers: 100
  dataset:
    cifar100:
      augment: [{_target_: torchvision.transforms.RandomRotation, degrees: 10}, random_crop_black, random_flip]
  partition: {dirichlet: {alpha: 0.3, sizes: equal}}
  model: {cifar_resnet: {norm: group, groups: 2}}
  optimizer: {sgd: {lr: 0.1, weight_decay: 1.0e-3}}
  schedule: {exponential: {factor: 0.995}}
  clip_grad_norm: 10
  batch_size: 50
  rounds: 1000
  eval_interval: 10
