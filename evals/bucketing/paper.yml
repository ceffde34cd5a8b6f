# The third experiment of Karimireddy, He & Jaggi (2022), at its size. See docs/reproductions.md.
job_name: bucketing-paper
mode: simulate
study:
  grid:
    aggregator:
      - {krum: {variant: epfml}}
      - median
      - {rfa: {iterations: 8, nu: 0.1}}
      - {centered_clipping: {tau: 10}}   # the authors' radius without momentum
      - {centered_clipping: {tau: 100}}  # and with it: 10 / (1 - beta)
    pre_aggregator: [[], [{bucketing: {s: 2}}]]
    worker_momentum: [none, {undamped: {beta: 0.9, honest_only: true}}]
    attack: [sign_flip, label_flip, {mimic: {warm_up: 1}}, {ipm: {eps: 0.1}}, {alie: {z: null}}]
    seed: [1, 2, 3]
  exclude:  # not run; this leaves rfa with buckets under three attacks, and centered clipping under sign_flip
    - {aggregator: [krum, median, {centered_clipping: {tau: 10}}]}
    - {worker_momentum: none}
    - {attack: [mimic, alie]}
    - {aggregator: rfa, pre_aggregator: [[]]}
    - {aggregator: centered_clipping, pre_aggregator: [[{bucketing: {s: 2}}]]}
    - {aggregator: centered_clipping, attack: [label_flip, ipm]}
    - {seed: [2, 3]}
job_conf:
  algorithm: parameter_server
  num_workers: 25
  num_byzantine: 5
  dataset: mnist
  partition: {gamma_similarity: {gamma: 0}}
  partition_among: honest
  byzantine_data: all
  model: bucketing_cnn
  optimizer: {sgd: {lr: 0.01}}
  batch_size: 32
  steps: 600
  eval_interval: 30
  checkpoint_interval: 150

# The authors' logs give these test accuracies for some cells that are not run:
#   aggregator                      momentum  sign_flip  label_flip  mimic  ipm   alie
#   Krum                            no        27.9       1.0         37.3   36.9  78.9
#   median                          no        37.2       35.6        64.3   50.3  78.9
#   geometric median                no        68.8       90.3        78.9   14.6  79.7
#   centered clipping               no        75.2       90.9        91.5   91.8  91.1
#   geometric median, buckets of 2  yes       -          -           97.1   -     91.7
#   centered clipping               yes       -          97.6        97.8   97.6  98.0
