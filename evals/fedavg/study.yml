# Rounds of FedAvg to 97% test accuracy with the 2NN of McMahan et al. 2017, Table 1. See README.md.
job_name: fedavg-2nn
mode: simulate
study:
  grid:
    optimizer.lr: [0.02, 0.05, 0.1, 0.2, 0.5]
    partition: [iid, shards]
    algorithm.clients_per_round: [1, 10]
    batch_size: [600, 10]    # each client has 600 images
  exclude:
    - {batch_size: 600, optimizer.lr: [0.02, 0.05]}
    - {batch_size: 10, optimizer.lr: [0.2, 0.5]}
  tune: {over: optimizer.lr, by: top_1}    # with stop_at, the fewest rounds win
labels:
  algorithm.clients_per_round: C
  algorithm.clients_per_round=1: "0.0"
  algorithm.clients_per_round=10: "0.1"
  batch_size: B
  batch_size=600: ∞
  optimizer.lr: η
  partition=iid: IID
  partition=shards: Non-IID
job_conf:
  algorithm: {fedavg: {local_epochs: 1}}
  num_workers: 100
  dataset: mnist
  model: {mlp: {hidden: [200, 200]}}
  rounds: 5000
  eval_interval: 5
  stop_at: {top_1: 97}
