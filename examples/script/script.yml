# Runs train.py unchanged, once for each learning rate and seed.
#   python manager.py submit examples/script/script.yml --follow
#   python manager.py report my-script --table
job_name: my-script
study:
  grid:
    script.flags.lr: [0.003, 0.03]
    seed: [1, 2, 3]
job_conf:
  script:
    command: python train.py
    flags: {epochs: 10, seed: "${seed}"}     # appended as --epochs 10 --seed 1
    scores:                                  # pieces of the lines that the script prints
      - "Epoch {step}: test loss {loss}, accuracy {top_1*100}"
