# The thesis' table on MNIST: methods and how often they exchange, with 4 nodes. See README.md.
job_name: elastic-gossip
mode: simulate
study:
  grid:
    algorithm:
      - all_reduce
      - no_comm
      - {elastic_gossip: {probability: 0.125}}
      - {elastic_gossip: {probability: 0.03125}}
      - {elastic_gossip: {probability: 0.0078125}}
      - {elastic_gossip: {probability: 0.001953125}}
      - {elastic_gossip: {period: 8}}
      - {elastic_gossip: {period: 32}}
      - {elastic_gossip: {period: 128}}
      - {gossiping_sgd: {probability: 0.125}}
      - {gossiping_sgd: {probability: 0.03125}}
    seed: [1, 2, 3, 4, 5]
job_conf:
  dataset: mnist
  model: {thesis_mnist: {hidden: [128, 128, 128]}}
  optimizer: {sgd: {lr: 0.01, momentum: 0.9, nesterov: true}}
  num_workers: 4
  batch_size: 32
  epochs: 5
  eval_interval: 586
  eval_at_bytes: [15.1MB]
