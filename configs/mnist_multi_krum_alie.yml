# Get the data first: python manager.py download mnist
# Robust training under attack: 20 workers, 4 of them send "a little is enough" (mu - z sigma),
# the server keeps what multi_krum selects. Compare with `-o attack=ipm -o attack.eps=10`, with
# `-o aggregator=average`, and with the honest run, `-o num_byzantine=0 -o attack=none`.
# About half a minute on 2 cores.
job_name: mnist-multi-krum-alie
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: parameter_server
  aggregator: multi_krum
  attack: {alie: {z: null}}            # the paper's formula for z
  num_workers: 20
  num_byzantine: 4
  dataset: mnist
  model: convnet                       # Garfield's, 21,840 parameters
  optimizer: {sgd: {lr: 0.1, momentum: 0.9}}
  schedule: cosine
  batch_size: 32
  steps: 400
  eval_interval: 25
  seed: 1
