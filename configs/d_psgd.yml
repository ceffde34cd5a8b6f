# Decentralised SGD on a ring: eight nodes, each of which averages its model with two neighbours in every step.
# Others on the same graph: -o algorithm=gradient_tracking, exact_diffusion, power_gossip, choco
# with -o compressor=top_k, or quasi_global with -o optimizer.momentum=0.
job_name: d-psgd
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: d_psgd
  topology: ring                        # `python manager.py topology ring --nodes 8` draws it
  num_workers: 8
  dataset: digits
  partition: {dirichlet: {alpha: 0.5}}  # non-IID data
  model: {mlp: {hidden: [64]}}
  optimizer: {sgd: {lr: 0.05, momentum: 0.9}}
  batch_size: 16
  steps: 300
  eval_interval: 30
  seed: 1
