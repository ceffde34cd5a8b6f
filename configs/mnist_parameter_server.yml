# Get the data first: python manager.py download mnist
# Plain synchronous training with a parameter server: an MLP on MNIST, 10 workers, the average.
# Reaches 97% and more. About 25 seconds on 2 cores, 10 with `--simulate`.
job_name: mnist-parameter-server
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: parameter_server
  aggregator: average
  num_workers: 10
  dataset: mnist
  model: {mlp: {hidden: [200]}}
  optimizer: {sgd: {lr: 0.1, momentum: 0.9}}
  batch_size: 32
  epochs: 5
  eval_interval: 50
  seed: 1
