_target_: kuiper.devices.availability.trace
_doc_: online intervals from a file (Oort or FedScale pickle, CSV or JSON)
_source_: Lai et al. 2022 (FedScale)
_files_: {path: [.]}
_types_: {path: str}
# of the file
path: ???
