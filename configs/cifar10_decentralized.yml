# Get the data first: python manager.py download cifar10
# Decentralized CIFAR-10 as in Quasi-Global Momentum (Lin et al., ICML 2021): the DSGD command of its repository, with
# ResNet-20 and GroupNorm on a ring. It needs a GPU. Unlike here, the authors' warm-up starts at a learning rate of 0.1.
# They also initialise convolutions with He's normal distribution (fan-out), while this model has PyTorch's default.
job_name: cifar10-decentralized
ps_ip: localhost
worker_ips: [localhost:1]
job_conf:
  algorithm: {d_psgd: {order: adapt_then_combine}}   # the default mixes the models from before the step
  topology: ring
  num_workers: 16
  dataset:
    cifar10:
      augment: [random_flip, random_crop_black]
      normalize: {mean: [0.4914, 0.4822, 0.4465], std: [0.2023, 0.1994, 0.2010]}
  partition: {dirichlet: {alpha: 1.0, sizes: grouped}}
  model: {cifar_resnet: {depth: 20, norm: group, groups: 2}}
  optimizer: {sgd: {lr: 0.8, momentum: 0.9, nesterov: true, weight_decay: 1.0e-4}}   # 0.05 times 16 nodes
  schedule: {multistep: {milestones: [150, 225], factor: 0.1, warmup: 5, step_every: epoch}}
  batch_size: 32
  epochs: 300
  eval_interval: 490        # five epochs
  seed: 1
