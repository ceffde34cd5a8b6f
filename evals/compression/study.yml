# What compressors cost in accuracy, and save in bytes: 8 nodes on a ring that exchange the compressed changes of their models
# (choco), and the same without a compressor. See README.md.
job_name: compression
mode: simulate
study:
  grid:
    compressor: [none, float16, qsgd, {qsgd: {bits: 4}}, {qsgd: {bits: 2}}, sign_norm, power_sgd, {top_k: {ratio: 0.1}}, top_k, {random_k: {ratio: 0.1}}]
    seed: [1, 2, 3, 4, 5]
job_conf:
  algorithm: choco
  topology: ring
  num_workers: 8
  dataset: mnist
  model: {mlp: {hidden: [32]}}
  optimizer: {sgd: {lr: 0.1}}
  batch_size: 16
  steps: 1000
  eval_interval: 50
  eval_at_bytes: [33.1MB]
