# Oort against random selection on Google Speech, with ResNet-34 and YoGi (Lai et al., OSDI 2021).
# This spec has been tested on small generated data only. It has not run on the real data.
#
# Set the paths below. job_conf uses Oort's keys, so other settings have Oort's defaults, and the clients are counted
# from the data. `check` prints those values, and what differs from Oort. When the study has ended:
#   python manager.py report speech --table --baseline selector=random --target 62.2
job_name: speech
mode: simulate
study:
  grid:
    selector:
      - random
      - {oort: {alpha: 2, pacer_delta: 30, round_threshold: 30, cut_off_util: 0.4}}
    seed: [1, 2, 3, 4, 5]
labels: {selector=random: Random, selector=oort: Oort}
job_conf:
  - data_set: google_speech
  - data_dir: ~/Oort/FLPerf/google_speech    # {train,test}/WORD_SPEAKER_nohash_K.wav and _background_noise_/
  - data_mapfile: ~/Oort/FLPerf/google_speech/clientDataMap
  - client_path: ~/Oort/FLPerf/data/device_info/client_profile.pkl
  - task: speech
  - model: resnet34
  - gradient_policy: yogi
  - learning_rate: 0.04
  - decay_epoch: 15
  - batch_size: 15
  - filter_less: 16                 # clients with fewer samples take no part
  - total_worker: 100               # clients per round
  - overcommit: 1.3                 # as in the paper; Oort's default is 1.1
  - upload_epoch: 20                # local steps
  - epochs: 1000                    # rounds, as in the paper; Oort's file has 500
  - eval_interval: 20
  - devices.variant: oort           # Oort's formula for a client's time
  - devices.clock_factor: 6.092     # Oort's factor for this model
