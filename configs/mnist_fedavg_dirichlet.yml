# Get the data first: python manager.py download mnist
# Federated averaging over 100 clients with skewed labels (Dirichlet, alpha 0.3) and devices of
# very different speed. 13 clients are asked each round and the 10 that finish first count. The
# clock is virtual: stragglers are never trained, and `--simulate` is bitwise identical. 15 to
# 25 seconds.
job_name: mnist-fedavg-dirichlet
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, overcommit: 1.3, local_steps: 20}}
  num_workers: 100
  dataset: mnist
  partition: {dirichlet: {alpha: 0.3}}
  model: {mlp: {hidden: [200]}}
  optimizer: {sgd: {lr: 0.04, momentum: 0.9, weight_decay: 0.0005}}
  schedule: {step: {every: 5, factor: 0.95}}
  devices: {lognormal: {ms_per_sample: 5, kbit_per_s: 5000}}
  batch_size: 30
  rounds: 60
  clock: virtual
  eval_interval: 2
  seed: 1
