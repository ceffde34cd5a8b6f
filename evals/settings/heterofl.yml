# The full-width baseline of HeteroFL (Diao et al., ICLR 2021). The network is part of the method.
job_name: heterofl
mode: simulate
allow: [heterofl_cnn]
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_epochs: 5}}
  num_workers: 100
  dataset: mnist
  model: {_target_: heterofl_cnn.network}
  buffers: reestimate
  optimizer: {sgd: {lr: 0.01, momentum: 0.9, weight_decay: 5.0e-4}}
  schedule: {multistep: {milestones: [100]}}
  clip_grad_norm: 1
  batch_size: 10
  rounds: 200
  eval_interval: 1
