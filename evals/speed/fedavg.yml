# One workload of simulation.py, which sets the rest.
job_name: speed
mode: simulate
log_path: logs
allow: [random_images, turns]
job_conf:
  algorithm: {fedavg: {weighting: uniform}}
  dataset: random_images
  selector: turns
  optimizer: {sgd: {lr: 0.05}}
  eval_interval: 1000000
  seed: 1
