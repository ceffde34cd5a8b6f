# NIID-Bench's MNIST comparison at its size, with the settings of Flower's niid_bench baseline. See docs/reproductions.md.
job_name: niid-bench
mode: simulate
allow: [niid_bench]
study:
  grid:
    partition: [capped_dirichlet, few_labels]
    algorithm:
      - {fedavg: {overcommit: 1, local_epochs: 10}}
      - {scaffold: {overcommit: 1, local_epochs: 10, weighting: samples}}
      - {fedprox: {overcommit: 1, local_epochs: 10, proximal_mu: 0.01}}
      - {fednova: {overcommit: 1, local_epochs: 10}}
    seed: [1]
  exclude:  # not run
    - {algorithm: [fedprox, fednova]}
    - {partition: few_labels}
job_conf:
  num_workers: 10
  dataset: {mnist: {normalize: {mean: 0, std: 1}}}
  model: {_target_: niid_bench.CNN}
  optimizer: {sgd: {lr: 0.01, momentum: 0.9, weight_decay: 1.0e-5}}
  batch_size: 64
  rounds: 50
  eval_interval: 1
  checkpoint_interval: 2
