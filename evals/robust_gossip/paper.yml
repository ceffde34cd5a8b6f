# The dumbbell experiment of He, Karimireddy & Jaggi (2022), at its size. kuiper does not have the fifth aggregator,
# MOZI. See docs/reproductions.md.
job_name: robust-gossip-paper
mode: simulate
allow: [cliques]
study:
  grid:
    aggregator: [{clipped_gossip: {tau: 1.0}}, trimmed_mean, {rfa: {iterations: 8, nu: 0.1}}, average]
    partition.cliques.iid: [false, true]
    seed: [1]
  exclude:  # not run; this leaves clipped gossip and the trimmed mean on non-IID data
    - {aggregator: [rfa, average]}
    - {partition.cliques.iid: true}
job_conf:
  algorithm: robust_gossip
  topology: dumbbell
  num_workers: 20
  f: 1
  dataset: mnist
  model: bucketing_cnn
  optimizer: {sgd: {lr: 0.01, momentum: 0.9}}
  batch_size: 32
  steps: 900  # the authors' table labels this step 870
  eval_interval: 900
  checkpoint_interval: 100

# For the cells that are not run, the average of all models in the authors' logs scores 93.65 with the average and
# 88.64 with the geometric median. On IID data, all four aggregators score between 95.4 and 96.5.
