_target_: kuiper.data.partition.iid
_doc_: natural if the data names its clients, and otherwise iid; the default for data that may name them
_as_given_: true
