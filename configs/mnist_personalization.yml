# Get the data first: python manager.py download mnist
# Personalised federated learning on 100 clients with strongly skewed labels (Dirichlet, alpha 0.1). Each client keeps
# the last layer to itself (FedPer), and is scored on the quarter of its samples that it holds out. To compare,
# replace `fedper` by `fedavg`, `ditto` or `local_only`. About 15 seconds.
job_name: mnist-personalization
mode: simulate
job_conf:
  algorithm: {fedper: {clients_per_round: 20, local_epochs: 1}}
  num_workers: 100
  dataset: mnist
  partition: {dirichlet: {alpha: 0.1, min_samples: 40}}
  client_holdout: 0.25
  model: {mlp: {hidden: [100]}}
  optimizer: {sgd: {lr: 0.03, momentum: 0.0}}
  batch_size: 32
  rounds: 50
  eval_interval: 5
  seed: 1
