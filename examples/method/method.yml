# Compares the method in method.py with FedAvg, with and without an attack. Each gets its best learning rate.
#   python manager.py submit examples/method/method.yml --follow
#   python manager.py report my-method --table -o table.tex
#   python manager.py plot my-method --panels attack -o figure.pdf
job_name: my-method
mode: simulate
allow: [method]
study:
  methods:                           # each method's name, and what it changes in job_conf
    FedAvg: {}
    Mine: {local_update: {_target_: method.client}, aggregator: {_target_: method.clipped_mean}}
  grid:
    attack: [none, {gaussian: {scale: 3}}]    # a weak attack; to claim robustness, use those of `init --from defence`
    seed: [1, 2]
  search:
    space: {optimizer.lr: {log: [0.1, 3]}}
    trials: 8
    race: true                       # skip runs of learning rates that cannot win
    worst_over: attack
job_conf:
  algorithm: {fedavg: {clients_per_round: 10, local_steps: 5}}
  algorithm.weighting: uniform       # alike for both methods; an aggregator can also take `samples`
  num_workers: 10
  num_byzantine: 2
  dataset: digits
  partition: {dirichlet: {alpha: 0.5}}
  validation: 0.1                    # held out from training, to choose the learning rate
  model: mlp
  task: classification
  optimizer: sgd
  rounds: 20
  eval_interval: 2
