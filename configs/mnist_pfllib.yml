# Get the data first: python manager.py download mnist
# PFLlib's personalised MNIST setting, with the FedPer baseline of FedCP (Zhang et al., KDD 2023), which reports 99.47%.
# That is the best round's accuracy over all clients' test samples: `kuiper report mnist-pfllib --at best`.
# Unlike here, PFLlib drops the incomplete last batch of an epoch. A round takes about 40 CPU seconds.
job_name: mnist-pfllib
mode: simulate
job_conf:
  algorithm: {fedper: {clients_per_round: 20, local_epochs: 1}}
  num_workers: 20
  dataset: {mnist: {normalize: {mean: 0.5, std: 0.5}}}
  partition: {dirichlet: {alpha: 0.1, sizes: capped, min_samples: 40}}
  client_test: pooled       # all 70,000 images are split among the clients
  client_holdout: 0.25
  primary_metric: nodes_weighted_mean
  model: fedavg_cnn
  optimizer: {sgd: {lr: 0.005, momentum: 0.0}}
  batch_size: 10
  rounds: 1000
  eval_interval: 1
  seed: 1
