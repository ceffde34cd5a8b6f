# Oort against random selection on StackOverflow, with ALBERT (Lai et al., OSDI 2021).
# This spec has been tested on small generated data only. It has not run on the real data.
#
# Set the paths below. job_conf uses Oort's keys, so other settings have Oort's defaults, and the clients are counted
# from the data. `check` prints those values, and what differs from Oort. When the study has ended:
#   python manager.py report stackoverflow --table --baseline selector=random --target PERPLEXITY
# Take the best perplexity of random selection. kuiper reports exp(loss), whereas Oort plots the square of the loss.
job_name: stackoverflow
mode: simulate
study:
  grid:
    selector:
      - random
      - {oort: {alpha: 2, pacer_delta: 0.3, exploration_min: 0.4}}
    seed: [1, 2, 3, 4, 5]
labels: {selector=random: Random, selector=oort: Oort}
job_conf:
  - data_set: blog
  - data_dir: ~/Oort/FLPerf/stackoverflow    # one text file per user in {train,test}/, and albert-base-v2-config.json
  - client_path: ~/Oort/FLPerf/data/device_info/client_profile.pkl
  - task: nlp
  - model: albert-base-v2           # needs kuiper's extra `pretrained`
  # Like Oort's file, this averages the updates. For the paper's rows, add `gradient_policy: yogi` or `proxy_avg: true`.
  - learning_rate: 4.0e-5
  - min_learning_rate: 2.0e-5
  - batch_size: 30
  - test_bsz: 32
  - total_worker: 100               # clients per round
  - overcommit: 1.3                 # as in the paper; Oort's default is 1.1
  - upload_epoch: 20                # local steps
  - epochs: 1000                    # rounds, as in the paper; Oort's file has 500
  - eval_interval: 20
  - devices.variant: oort           # Oort's formula for a client's time
  - devices.clock_factor: 15.117    # Oort's factor for this model
