# Four rules as they are, behind buckets, behind nnm, inside ctma, and both. 3 attackers of 17 workers are the most for
# which Krum is defined on buckets of two. See README.md.
job_name: ctma-boosters
mode: simulate
study:
  grid:
    pre_aggregator: [[], [{bucketing: {s: 2}}], [nnm]]
    aggregator: [median, trimmed_mean, rfa, krum,
                 {ctma: {base: median}}, {ctma: {base: trimmed_mean}}, {ctma: {base: rfa}}, {ctma: {base: krum}}]
    attack: [sign_flip, label_flip, {ipm: {eps: 0.5}}, alie]
    seed: [1, 2, 3, 4, 5]
  together:
    - worker_momentum: [{damped: {beta: 0.9, clip: 2}}, {mu2: {clip: 2}}]
      optimizer: [{sgd: {lr: 0.1}}, {anytime: {lr: 0.1}}]
  exclude: [{pre_aggregator: [[{bucketing: {s: 2}}]], aggregator: ctma}]
job_conf:
  algorithm: parameter_server
  num_workers: 17
  num_byzantine: 3
  dataset: mnist
  model: {mlp: {hidden: [32]}}
  batch_size: 4
  steps: 200
  eval_interval: 200
