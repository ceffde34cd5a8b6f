# CTMA and double momentum (Dahan & Levy 2024), with the defaults of the authors' code and its choices of aggregator,
# booster and attack. With 8 attackers of 17, the trimmed mean is the median and bucketing is not defined.
# Double momentum runs only under label_flip, where no two updates are equal, so `ties` has no effect on it.
# See docs/reproductions.md.
job_name: ctma-paper
mode: simulate
study:
  grid:
    attack: [label_flip, sign_flip, {ipm: {eps: 0.5}}, alie]
    optimizer.lr: [0.1, 0.01, 1]
    seed: [1, 2, 3]
  together:
    - worker_momentum: [&momentum {damped: {beta: 0.9, clip: 2, start: gradient}}, *momentum, *momentum, *momentum,
                        &double {mu2: {clip: 2}}, *double, *double, *double]
      optimizer: [sgd, sgd, sgd, sgd, anytime, anytime, anytime, anytime]
      aggregator: [median, {ctma: {base: median, ties: all}}, median, {ctma: {base: median, nnm: true, ties: all}},
                   median, {ctma: {base: median}}, median, {ctma: {base: median, nnm: true}}]
      pre_aggregator: [[], [], [nnm], [], [], [], [nnm], []]
  exclude:  # not run; this leaves 54 runs under label_flip, the authors' default, and 12 under ipm. They also have rfa as a base.
    - {attack: [sign_flip, alie]}
    - {optimizer.lr: 1, aggregator: [median, {ctma: {base: median, nnm: true}}, {ctma: {base: median, nnm: true, ties: all}}]}
    - {attack: ipm, optimizer.lr: [0.01, 1]}
    - {attack: ipm, optimizer: anytime}
job_conf:
  algorithm: parameter_server
  num_workers: 17
  num_byzantine: 8
  dataset: mnist
  model: simple_cnn
  batch_size: 4
  steps: 882  # one epoch
  eval_interval: 294
  checkpoint_interval: 294
