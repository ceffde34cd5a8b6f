# Get the data first: python manager.py download mnist
# Needs the extra `privacy`: pip install -e '.[privacy]'
# DP-FedAvg on 3,000 clients with skewed labels. Each client takes part in a round with probability 150 / 3000.
# `check` shows the noise multiplier that the target epsilon needs.
job_name: mnist-central-dp
mode: simulate
job_conf:
  algorithm: {fedavg: {clients_per_round: 150, weighting: uniform, local_steps: 2}}
  central_dp: {gaussian: {clip: 1.0, epsilon: 4, delta: 1.0e-5}}
  num_workers: 3000
  dataset: mnist
  partition: {dirichlet: {alpha: 0.1}}
  model: softmax
  optimizer: {sgd: {lr: 0.1}}
  batch_size: 10
  rounds: 100
  eval_interval: 10
  seed: 1
