_target_: kuiper.devices.availability.diurnal
_doc_: clients are online mostly at night, with the statistics of FedScale's phone trace
_source_: Lai et al. 2022 (FedScale)
_bounds_: {share: [0.001, 1], slots: [0.01, 1000], peak: [0, 24], spread: [0, 1000], sigma: [0, 10], days: [1, 3650]}
# part of the time that a client's intervals take, on average
share: 0.23
# intervals a day
slots: 1.4
# hour of the day around which most are there
peak: 2.0
# standard deviation of the middle of an interval, in hours
spread: 4.0
# of the logarithm of an interval's length
sigma: 0.8
# after which all repeats
days: 6
