# Get the data first: python manager.py download mnist
# A backdoor in federated averaging. From round 11 on, 2 of the 10 clients of each round paint a white square on
# half of their images and label them 2. See docs/robustness.md#backdoors.
job_name: mnist-backdoor
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 5}}
  num_workers: 50
  num_byzantine: 4
  attack: {backdoor: {target: 2, fraction: 0.5, start: 11, forced: 2, local_steps: 15}}
  dataset: mnist
  partition: {dirichlet: {alpha: 0.5}}
  model: {convnet: {dropout: 0}}
  optimizer: {sgd: {lr: 0.1}}
  batch_size: 32
  rounds: 40
  eval_interval: 10
  seed: 1
