# The task of race.py, with the learning rates that every contender tries.
job_name: race
mode: simulate
study:
  grid:
    compressor: [power_sgd_all_reduce, top_k]
    optimizer.lr: [0.025, 0.05, 0.1, 0.2, 0.4]
job_conf:
  algorithm: all_reduce
  num_workers: 2
  dataset: mnist
  model: {mlp: {hidden: [1024, 512]}}
  optimizer: {sgd: {momentum: 0.9}}
  batch_size: 256
  steps: 300
  eval_interval: 10
  stop_at: {top_1: 96}
  seed: 1
