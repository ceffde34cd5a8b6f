# Get the data first: python manager.py download cifar10
# Double momentum under attack on CIFAR-10, with the settings of the CTMA study (Dahan & Levy 2024): see ctma_mnist.yml, which
# also has the study's other aggregators, attacks and optimiser. Crops here are of 4 pixels padded with the edge, there of 2 black
# ones. For its ResNets: -o model=preact_resnet18, or -o model=resnet50.
# On a JPEG copy of CIFAR-10, with `ties: exact`, seeds 1, 2 and 3 reached 37.8, 38.1 and 37.3 % after 736 steps, the end.
job_name: ctma-cifar10
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: parameter_server
  worker_momentum: {mu2: {clip: 2.0}}  # each gradient is clipped to this norm
  optimizer: {anytime: {lr: 0.1}}
  aggregator: {ctma: {base: median, ties: all}}
  attack: sign_flip
  num_workers: 17
  num_byzantine: 8
  dataset: {cifar10: {augment: [random_crop, random_flip]}}
  model: simple_cnn
  buffers: reestimate
  batch_size: 4
  epochs: 1                            # 736 steps
  eval_interval: 20
  seed: 1
