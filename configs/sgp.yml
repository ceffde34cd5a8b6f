# Stochastic gradient push: each node sends to one other in a step, and gets from a third. The graph is directed
# and time-varying; nothing waits for an answer. `osgp` lets messages travel during the next step.
job_name: sgp
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: sgp
  topology: one_peer_exponential
  num_workers: 8
  dataset: digits
  model: {mlp: {hidden: [64]}}
  optimizer: {sgd: {lr: 0.05, momentum: 0.9}}
  batch_size: 16
  steps: 300
  eval_interval: 30
  seed: 1
