# The heat maps of ByzFL's default benchmark, at their size. See docs/reproductions.md.
job_name: byzfl-paper
mode: simulate
allow: [byzfl_search, byzfl_split]
study:
  grid:
    aggregator: [{rfa: {nu: 0.1}}, trimmed_mean]
    partition.byzfl_split.gamma: [0, 0.33, 0.66, 1]
    attack: [{ipm: {eps: 1}}, byzfl_ipm, byzfl_alie]
    seed: [1, 2, 3]
  together:
    - {num_byzantine: [1, 2, 3, 4], num_workers: [11, 12, 13, 14]}
  exclude:  # not run; this leaves rfa with gamma 0 and 0.33, and with 1 and 4 attackers
    - {aggregator: trimmed_mean}
    - {partition.byzfl_split.gamma: [0.66, 1]}
    - {num_byzantine: [2, 3]}
job_conf:
  algorithm: parameter_server
  pre_aggregator: [{clip: {c: 2}}, nnm]
  dataset: mnist
  partition_among: honest
  model: mnist_cnn
  worker_momentum: {damped: {beta: 0.9}}
  optimizer: {sgd: {lr: 0.1, weight_decay: 0.0001}}
  batch_size: 25
  steps: 800
  eval_interval: 50
  eval_batch_size: 250  # fits the cache
  checkpoint_interval: 200

# ByzFL's documentation gives these test accuracies for the geometric median:
#   gamma   1 attacker   2    3    4
#   0       87           56   26   27
#   0.33    98           96   94   94
#   0.66    98           97   97   96
#   1       98           98   98   97
