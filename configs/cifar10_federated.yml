# Get the data first: python manager.py download cifar10
# Federated CIFAR-10 as in FedExP (Jhunjhunwala et al., ICLR 2023): the FedAvg command of its repository. It needs a GPU.
# Unlike here, the authors draw one crop and flip per batch. Their ResNet also averages only the top-left 3 x 3 of its
# last 4 x 4 feature map, while this one averages the whole map.
job_name: cifar10-federated
mode: simulate
job_conf:
  algorithm:
    fedavg:
      clients_per_round: 5
      local_steps: 20
  num_workers: 100
  dataset:
    cifar10:
      augment: [random_crop_zeros, random_flip]   # they crop after normalising; most papers have random_crop_black
      normalize: {mean: [0.491, 0.482, 0.447], std: [0.247, 0.243, 0.262]}
  partition: {dirichlet: {alpha: 0.5, sizes: equal}}
  model: {cifar_resnet: {depth: 18, norm: group, groups: 2}}
  optimizer: {sgd: {lr: 0.01, weight_decay: 1.0e-4}}
  schedule: {exponential: {factor: 0.998}}
  clip_grad_norm: 10
  batch_size: 50
  rounds: 500
  eval_interval: 5
  seed: 1
