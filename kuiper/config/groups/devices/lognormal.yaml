_target_: kuiper.devices.profiles.lognormal
_doc_: log-normal speeds and bandwidths with the given medians; units as in uniform
_bounds_:
  ms_per_sample: [0, null]
  kbit_per_s: [0.001, null]
  latency: [0, null]
  server_kbit_per_s: [0.001, null]
  ms_sigma: [0, null]
  kbit_sigma: [0, null]
_types_: {kbit_per_s: float, server_kbit_per_s: float}
ms_per_sample: 1.0
kbit_per_s: 10000.0
latency: 0.0
server_kbit_per_s: null
ms_sigma: 0.5
kbit_sigma: 0.5
