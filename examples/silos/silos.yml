# python manager.py submit examples/silos/silos.yml --follow
job_name: silos
allow: [silos]
ps_ip: localhost
worker_ips: [localhost:3]  # one process per hospital; on a cluster, list their hosts
job_conf:
  algorithm: {fedavg: {clients_per_round: 3, local_steps: 5}}
  num_workers: 3
  client_dataset: {_target_: silos.load}
  model: {_target_: silos.network}
  task: binary
  primary_metric: auc
  optimizer: {_target_: torch.optim.SGD, lr: 0.05}
  batch_size: 16
  rounds: 10
  eval_interval: 2
