# The MNIST comparison of the elastic gossip thesis (arXiv 1812.02407), at its size. See docs/reproductions.md.
job_name: elastic-gossip-paper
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
      - {gossiping_sgd: {probability: 0.125}}
      - {gossiping_sgd: {probability: 0.03125}}
      - {gossiping_sgd: {probability: 0.0078125}}
      - {gossiping_sgd: {probability: 0.001953125}}
    seed: [1]
  together:
    - {num_workers: [4, 8], batch_size: [32, 16]}
  exclude:  # not run; this leaves all-reduce and elastic gossip with p = 1/32, on 4 nodes
    - {num_workers: 8}
    - algorithm:
        - no_comm
        - gossiping_sgd
        - {elastic_gossip: {probability: 0.125}}
        - {elastic_gossip: {probability: 0.0078125}}
        - {elastic_gossip: {probability: 0.001953125}}
job_conf:
  dataset: mnist
  validation: 0.146667  # 8,800 images
  model: thesis_mnist
  optimizer: {sgd: {lr: 0.001, momentum: 0.99, nesterov: true}}
  epochs: 100
  eval_interval: 2000
  checkpoint_interval: 1000

# The thesis reports these test accuracies for cells that are not run:
#   4 nodes: 97.23 without communication, and 98.49 for gossiping SGD with p = 1/32
#   4 nodes, elastic gossip: 98.62, 98.38 and 98.47 with p = 1/8, 1/128 and 1/512
#   8 nodes, elastic gossip: 98.45 with p = 1/32
