# CTMA and double momentum (Dahan & Levy 2024), with the defaults of the authors' code and its choices of aggregator,
# booster and attack. With 8 attackers of 17, the trimmed mean is the median and bucketing is not defined.
# Under label_flip, no two updates tie, and the momentum's start hardly matters at a rate of 0.1: two cells have both starts.
# See README.md.
job_name: ctma-paper
mode: simulate
study:
  grid:
    attack: [label_flip, sign_flip, {ipm: {eps: 0.5}}, {alie: {z: null}}]
    optimizer.lr: [0.1, 0.01, 1]
    seed: [1, 2, 3]
  together:
    - worker_momentum: [&authors {damped: {beta: 0.9, clip: 2, start: gradient}}, *authors, *authors, *authors,
                        &zero {damped: {beta: 0.9, clip: 2}}, *zero, *zero, *zero,
                        &double {mu2: {clip: 2}}, *double, *double, *double]
      optimizer: [sgd, sgd, sgd, sgd, sgd, sgd, sgd, sgd, anytime, anytime, anytime, anytime]
      aggregator: [median, {ctma: {base: median, ties: all}}, median, &mixed {ctma: {base: median, nnm: true, ties: all}},
                   median, {ctma: {base: median}}, median, {ctma: {base: median, nnm: true}},
                   median, {ctma: {base: median}}, median, {ctma: {base: median, nnm: true}}]
      pre_aggregator: [[], [], [nnm], [], [], [], [nnm], [], [], [], [nnm], []]
  exclude:  # not run; this leaves 60 runs under label_flip, the authors' default, and 12 under ipm. They also have rfa as a base.
    - {attack: [sign_flip, alie]}
    - {optimizer.lr: 1, aggregator: [median, {ctma: {base: median, nnm: true}}]}
    - {attack: ipm, worker_momentum: [*zero, *double]}
    - {worker_momentum: *authors, optimizer.lr: 0.01}
    - {worker_momentum: *zero, optimizer.lr: 1}
    - {attack: ipm, optimizer.lr: 1}
    - {worker_momentum: *authors, attack: label_flip, aggregator: *mixed}
    - {worker_momentum: *authors, attack: label_flip, pre_aggregator: [nnm]}
job_conf:
  algorithm: parameter_server
  num_workers: 17
  num_byzantine: 8
  dataset: mnist
  model: simple_cnn
  buffers: reestimate
  batch_size: 4
  steps: 882  # one epoch
  eval_interval: 294
  checkpoint_interval: 294
