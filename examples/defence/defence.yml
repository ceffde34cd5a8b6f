# Compares the aggregator in defence.py with two baselines, each under its worst attack, for a growing share of attackers.
#   python manager.py submit examples/defence/defence.yml --follow
#   python manager.py report my-defence --table --worst-over attack -o table.tex
#   python manager.py plot my-defence --x num_byzantine --worst-over attack --width column -o breakdown.pdf
# It is sized for a first run. For a paper, add seeds, steps, trials and baselines, and search optimizer.lr too.
job_name: my-defence
mode: simulate
allow: [defence]
study:
  grid:
    aggregator:
      - {_target_: defence.clip_to_median}
      - centered_clipping
      - trimmed_mean
      # - {centered_clipping: {tau: 10}}    # a value written here is not searched
    attack:                          # no single attack or strength is the worst for all aggregators
      - {alie: {z: 1.5}}
      - {alie: {z: 5}}
      - {ipm: {eps: 0.5}}
      - {ipm: {eps: 2}}
      - {ipm: {eps: 10}}
      - {optimal_alie: {evaluations: 12}}   # these two search their strength in every step
      - {optimal_ipm: {evaluations: 12}}
      - label_flip
    num_byzantine: [0, 3, 6, 8]      # 0: one run without an attack
    seed: [1, 2, 3]
  search:
    space: {aggregator.tau: {log: [0.03, 1]}}    # for the aggregators that have a tau
    trials: 4
    worst_over: attack
    tune_on: {seed: [1], num_byzantine: [6]}     # the winners then run on the whole grid
labels: {aggregator=defence.clip_to_median: Mine}
job_conf:
  algorithm: parameter_server
  num_workers: 20
  worker_momentum: 0.9
  dataset: digits
  partition: {dirichlet: {alpha: 3}}
  validation: 0.1                    # held out from training, to choose tau
  model: {mlp: {hidden: [16]}}
  optimizer: {sgd: {lr: 0.5}}
  batch_size: 16
  steps: 50
  eval_interval: 10
