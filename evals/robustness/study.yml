# Five rules under five attacks on MNIST, with three seeds each: 75 simulations of 20 workers, 4 of them Byzantine, with
# label-skewed data. See README.md.
job_name: robustness
mode: simulate
study:
  grid:
    aggregator: [average, median, trimmed_mean, multi_krum, geometric_median]
    attack: [sign_flip, label_flip, alie, {ipm: {eps: 0.5}}, mimic]
    seed: [1, 2, 3]
job_conf:
  algorithm: parameter_server
  num_workers: 20
  num_byzantine: 4
  dataset: mnist
  partition: {dirichlet: {alpha: 1, rounding: up}}
  worker_momentum: {damped: {beta: 0.9}}
  model: {mlp: {hidden: [32]}}
  optimizer: {sgd: {lr: 0.1}}
  batch_size: 32
  steps: 200
  eval_interval: 50
  checkpoint_interval: 50
