# Get the data first: python manager.py download mnist
# ByzSGD: five servers, one of which lies, and ten workers, two of which attack; simulate it, or name hosts.
# Simulated with seeds 1, 2 and 3: 90.1, 89.9 and 88.5 % after 300 steps.
job_name: byzsgd
ps_ip: [localhost:5]                # or one entry per host: [10.0.0.1, 10.0.0.2, ...]
worker_ips: [localhost:2]
job_conf:
  algorithm: {byzsgd: {model_rule: median}}   # variant: median has workers compute once, at the median of the models
  aggregator: multi_krum
  num_workers: 10
  num_byzantine: 2
  attack: {alie: {z: 1.5}}          # the honest mean minus 1.5 standard deviations
  byzantine_timing: first           # the worst case: attackers supply 2 of the 8 accepted gradients
  num_servers: 5
  num_byzantine_servers: 1
  server_attack: reverse
  model: softmax
  dataset: mnist
  optimizer: {sgd: {lr: 0.1}}
  batch_size: 32
  steps: 300
  eval_interval: 50
