# The FedAvg baseline of MOON (Li et al., CVPR 2021), without the projection head that MOON adds to the network.
job_name: moon
mode: simulate
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_epochs: 10}}
  num_workers: 10
  dataset:
    cifar10:
      augment:
        - {_target_: torchvision.transforms.RandomCrop, size: 32, padding: 4, padding_mode: reflect}
        - random_flip
  partition: {dirichlet: {alpha: 0.5, sizes: capped, min_samples: 10}}
  model: cifarnet
  optimizer: {sgd: {lr: 0.01, momentum: 0.9, weight_decay: 1.0e-5}}
  batch_size: 64
  rounds: 100
  eval_interval: 1
