# CTMA and double momentum (Dahan & Levy 2024), with the defaults of the authors' code and its choices of aggregator,
# booster and attack. With 8 attackers of 17, the trimmed mean is the median and bucketing is not defined.
# The recorded runs have kuiper's `start: zero` and `ties: exact`; differences.yml measures the authors' values.
# See docs/reproductions.md.
job_name: ctma-paper
mode: simulate
study:
  grid:
    attack: [label_flip, sign_flip, {ipm: {eps: 0.5}}, alie]
    optimizer.lr: [0.1, 0.01, 1]
    seed: [1, 2, 3]
  together:
    - worker_momentum: [{damped: {beta: 0.9, clip: 2}}, {mu2: {clip: 2}}]
      optimizer: [sgd, anytime]
    - aggregator: [median, {ctma: {base: median}}, median, {ctma: {base: median, nnm: true}},
                   rfa, {ctma: {base: rfa}}, rfa, {ctma: {base: rfa, nnm: true}}]
      pre_aggregator: [[], [], [nnm], [], [], [], [nnm], []]
  exclude:  # not run; this leaves 54 runs under label_flip, the authors' default, and 12 under ipm, all with the median
    - {aggregator: [rfa, {ctma: {base: rfa}}, {ctma: {base: rfa, nnm: true}}]}
    - {attack: [sign_flip, alie]}
    - {optimizer.lr: 1, aggregator: [median, {ctma: {base: median, nnm: true}}]}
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
