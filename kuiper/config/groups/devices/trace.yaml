_target_: kuiper.devices.profiles.trace
_doc_: speeds and bandwidths from a file (Oort or FedScale pickle, CSV or JSON)
_source_: Lai et al. 2021 (Oort), 2022 (FedScale)
_files_: {path: [.]}
_types_: {path: str, clock_factor: float, server_kbit_per_s: float}
_choices_: {variant: [fedscale, oort]}
_bounds_: {clock_factor: [1.0e-9, null], latency: [0, null], server_kbit_per_s: [0.001, null]}
# of the file
path: ???
# the formula for a client's time; oort divides by the milliseconds, and moves 65536 kbit whatever the model
variant: fedscale
# all times are multiplied by it; empty: 1, or 2.5 for oort
clock_factor: null
latency: 0.0
server_kbit_per_s: null
