# Oort against random selection on OpenImage, with ShuffleNet and YoGi (Lai et al., OSDI 2021).
# This spec has been tested on small generated data only. It has not run on the real data.
#
# Set the paths below. job_conf uses Oort's keys, so other settings have Oort's defaults, and the clients are counted
# from the data. `check` prints those values, and what differs from Oort. When the study has ended:
#   python manager.py report openimage --table --baseline selector=random --target 53.1
job_name: openimage
mode: simulate
study:
  grid:
    selector:
      - random
      - {oort: {alpha: 2, pacer_delta: 10}}
    seed: [1, 2, 3, 4, 5]
labels: {selector=random: Random, selector=oort: Oort}
job_conf:
  - data_set: openImg
  - data_dir: ~/Oort/FLPerf/open_images    # {train,test}/ID__TAG.jpg and classTags
  - data_mapfile: ~/Oort/FLPerf/open_images/clientDataMap
  - client_path: ~/Oort/FLPerf/data/device_info/client_profile.pkl
  - model: shufflenet_v2_x2_0
  - primary_metric: top_5           # the accuracy that Oort plots for images
  - gradient_policy: yogi
  - learning_rate: 0.04
  - batch_size: 30
  - filter_less: 32                 # clients with fewer samples take no part
  - total_worker: 100               # clients per round
  - overcommit: 1.3                 # as in the paper; Oort's default is 1.1
  - upload_epoch: 20                # local steps
  - epochs: 1000                    # rounds, as in the paper; Oort's file has 500
  - eval_interval: 20
  - devices.variant: oort           # Oort's formula for a client's time
  - devices.clock_factor: 2.906     # Oort's factor for this model
