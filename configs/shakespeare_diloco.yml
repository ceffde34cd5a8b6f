# Get the data first: python manager.py download shakespeare
# Streaming DiLoCo: 8 workers train a small transformer, and synchronize a quarter of it every 5 steps.
# With --simulate, time is that of a 100 Mbit/s link. See docs/families.md#diloco.
job_name: shakespeare-diloco
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: {diloco: {local_steps: 20, outer_momentum: 0.6, fragments: 4, delay: 2, mixing: 0.5}}
  num_workers: 8
  dataset: {shakespeare: {length: 32, words: 1000}}
  model: {transformer: {width: 64, layers: 2, dropout: 0.0}}
  optimizer: {adamw: {lr: 0.01, beta2: 0.95, weight_decay: 0.1}}
  schedule: {cosine: {warmup: 20}}
  clip_grad_norm: 1.0
  batch_size: 8
  steps: 300
  eval_interval: 60
  devices: {uniform: {ms_per_sample: 0.5, kbit_per_s: 100000}}
  seed: 1
