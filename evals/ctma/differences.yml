# The two differences between kuiper's defaults and the code of Dahan & Levy, alone and together, under ipm.
# All four variants of a seed have the same initial model and batches. See docs/reproductions.md.
job_name: ctma-differences
mode: simulate
study:
  grid:
    seed: [1, 2, 3, 4, 5]
    worker_momentum.start: [zero, gradient]
    aggregator.ties: [exact, all]
job_conf:
  algorithm: parameter_server
  num_workers: 17
  num_byzantine: 8
  attack: {ipm: {eps: 0.5}}
  worker_momentum: {damped: {beta: 0.9, clip: 2}}
  aggregator: {ctma: {base: median}}
  optimizer: {sgd: {lr: 0.1}}
  dataset: mnist
  model: simple_cnn
  buffers: reestimate
  batch_size: 4
  steps: 294
  eval_interval: 294
  pool: null
