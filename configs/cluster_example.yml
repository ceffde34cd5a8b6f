# Get the data first, on each host: python manager.py download mnist --root ~/data
# MNIST on five machines: a server and four hosts with two workers each. Edit the two lines with
# addresses, and the user; then `doctor`, `trust`, `submit`, close the laptop, and `collect`.
job_name: cluster-example
ps_ip: 10.0.0.1
worker_ips: [10.0.0.2:2, 10.0.0.3:2, 10.0.0.4:2, 10.0.0.5:2]   # host:[1,1] pins a process to each of two GPUs
auth: {ssh_user: me, ssh_private_key: ~/.ssh/id_ed25519}
exp_path: ~/kuiper                   # on every host: code and run directories
setup_commands: ['export KUIPER_DATA=$HOME/data']
on_failure: {retry: 1}
job_conf:
  algorithm: parameter_server
  aggregator: multi_krum
  num_workers: 20
  f: 4
  dataset: mnist
  model: {mlp: {hidden: [200]}}
  optimizer: {sgd: {lr: 0.05, momentum: 0.9}}
  batch_size: 32
  epochs: 5
  checkpoint_interval: 50
  seed: 1
