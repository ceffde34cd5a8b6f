_target_: kuiper.attacks.data.corrupt_inputs
_doc_: trains on inputs that are multiplied by scale and shuffled independently of their labels
_acts_on_: inputs
_source_: AggregaThor (Damaskinos et al. 2019)
scale: -1.0e+12
