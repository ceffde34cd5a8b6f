job_name: gpt-diloco
allow: [gpt]
job_conf:
  algorithm: {diloco: {local_steps: 10, outer_lr: 0.7, outer_momentum: 0.9}}
  num_workers: 4
  steps: 200
  eval_interval: 20
  dataset: {_target_: gpt.load}
  batch_size: 8
  model: {_target_: gpt.GPT}
  task: language
  train_step: model_loss
  optimizer: {_target_: gpt.adamw, lr: 0.003, weight_decay: 0.1}
  clip_grad_norm: 1.0
