# Get the data first: python manager.py download mnist
# LEARN: ten nodes without a server, two of which attack; each node has a different share of the classes.
# Simulated with seed 1: 87.3 % after 300 steps.
job_name: learn
ps_ip: localhost                    # observes and records
worker_ips: [localhost:2]
job_conf:
  algorithm: {learn: {non_iid: true}}   # contraction rounds, so that nodes agree before they step
  aggregator: median
  num_workers: 10
  num_byzantine: 2
  attack: alie
  model: softmax
  dataset: mnist
  partition: {dirichlet: {alpha: 1.0}}
  optimizer: {sgd: {lr: 0.1}}
  batch_size: 32
  steps: 300
  eval_interval: 50
