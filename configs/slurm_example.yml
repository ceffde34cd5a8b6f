# Get the data first, on the cluster: python manager.py download mnist --root ~/data
# MNIST on a cluster with Slurm: a server and eight workers, one process each. Edit the line of the launcher and the
# folder, which every node must have; then `doctor`, `plan`, `submit`, close the laptop, and `collect`.
job_name: slurm-example
launcher: {slurm: {partition: main, workers: 8, time: 4h, memory: 8G}}   # login: cluster.example.org, if sbatch is not on this machine
exp_path: ~/kuiper                   # with `login`, on the cluster: code and run directories
log_path: ~/kuiper/logs              # without `login`, the same
setup_commands: ['export KUIPER_DATA=$HOME/data']
job_conf:
  algorithm: parameter_server
  aggregator: multi_krum
  num_workers: 16
  f: 3
  dataset: mnist
  model: {mlp: {hidden: [200]}}
  optimizer: {sgd: {lr: 0.05, momentum: 0.9}}
  batch_size: 32
  epochs: 5
  checkpoint_interval: 50            # at the time limit the job is queued again and continues here
  seed: 1
