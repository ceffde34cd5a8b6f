# Two cliques with one edge between them, and a Byzantine node that pulls its neighbours apart. Each node applies the
# aggregator to its own model and its neighbours': compare -o aggregator=average, median, gts, clipped_gossip.
job_name: robust-gossip
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: robust_gossip
  topology: dumbbell
  aggregator: cs_plus
  num_workers: 10
  num_byzantine: 1
  attack: {dissensus: {eps: 2.0}}
  dataset: digits
  model: {mlp: {hidden: [64]}}
  optimizer: {sgd: {lr: 0.05, momentum: 0.9}}
  batch_size: 16
  steps: 300
  eval_interval: 30
  seed: 1
