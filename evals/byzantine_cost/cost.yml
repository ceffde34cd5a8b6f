# The CNN of 431,080 parameters on MNIST, ten workers in two processes; run.py sets rule, servers and log_path.
job_name: byzantine-cost
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: parameter_server
  aggregator: average
  num_workers: 10
  f: 1
  model: mnist_cnn
  dataset: mnist
  optimizer: {sgd: {lr: 0.01}}
  batch_size: 32
  steps: 100000
  eval_interval: 100000
