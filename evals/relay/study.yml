# RelaySGD beside other methods for nodes whose data differ: 16 nodes on MNIST. See README.md.
job_name: relay
mode: simulate
study:
  grid:
    optimizer.sgd.lr: [0.1, 0.03]
    partition: [{dirichlet: {alpha: 1.0, rounding: up}}, {dirichlet: {alpha: 0.1, rounding: up}}]
    seed: [1, 2, 3]
  together:
    - algorithm: [all_reduce, d_psgd, d_psgd, quasi_global, gradient_tracking, exact_diffusion, relay_sgd]
      topology: [null, ring, tree, ring, ring, ring, tree]
  tune: {over: optimizer.sgd.lr, by: validation_top_1}
job_conf:
  num_workers: 16
  dataset: mnist
  model: {mlp: {hidden: [32]}}
  batch_size: 32
  steps: 400
  eval_interval: 100
  validation: 0.1
