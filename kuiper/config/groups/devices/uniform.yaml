_target_: kuiper.devices.profiles.uniform
_default_: true
_doc_: identical devices; compute in ms per sample, bandwidth in kbit/s (null is unlimited), latency in seconds
_bounds_:
  ms_per_sample: [0, null]
  kbit_per_s: [0.001, null]
  latency: [0, null]
  server_kbit_per_s: [0.001, null]
_types_: {kbit_per_s: float, server_kbit_per_s: float}
ms_per_sample: 1.0
kbit_per_s: null
latency: 0.0
server_kbit_per_s: null
