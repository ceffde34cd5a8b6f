# Get the data first: python manager.py download mnist
# No server: four peers train on their own shards and, at every fourth step on average, mix
# with a random peer by elastic gossip. `ps` only observes: mean and worst accuracy over the
# peers, and that of their average. About 25 seconds on 2 cores.
job_name: mnist-elastic-gossip
ps_ip: localhost
worker_ips: [localhost:4]
job_conf:
  algorithm: {elastic_gossip: {alpha: 0.5, probability: 0.25}}
  num_workers: 4
  dataset: mnist
  model: {mlp: {hidden: [200]}}
  optimizer: {sgd: {lr: 0.02, momentum: 0.9, nesterov: true}}
  batch_size: 32
  epochs: 3
  eval_interval: 100
  seed: 1
