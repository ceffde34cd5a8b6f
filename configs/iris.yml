# The elastic-gossip thesis' hello world: four nodes train one small network on iris by
# all-reduce. Aggregate batch 4, Nesterov momentum 0.99. A few seconds.
job_name: iris
ps_ip: localhost
worker_ips: [localhost:4]              # four processes, one node in each
job_conf:
  algorithm: all_reduce
  num_workers: 4
  dataset: iris
  model: {mlp: {hidden: [10]}}
  optimizer: {sgd: {lr: 0.01, momentum: 0.99, nesterov: true}}
  batch_size: 1                        # per node
  epochs: 10
  eval_interval: 30
  seed: 1
