# Five aggregators without an attack and under four, on MNIST: 20 workers with label-skewed data, 7 of them Byzantine.
# See README.md.
job_name: robustness
mode: simulate
study:
  grid:
    aggregator: [average, median, trimmed_mean, multi_krum, geometric_median]
    attack: [none, sign_flip, label_flip, {alie: {z: null}}, {ipm: {eps: 3}}]
    seed: [1, 2, 3, 4, 5]
job_conf:
  algorithm: parameter_server
  num_workers: 20
  num_byzantine: 7
  dataset: mnist
  partition: {dirichlet: {alpha: 1}}
  worker_momentum: {damped: {beta: 0.9}}
  model: {mlp: {hidden: [32]}}
  optimizer: {sgd: {lr: 0.1}}
  batch_size: 32
  steps: 200
  eval_interval: 100
