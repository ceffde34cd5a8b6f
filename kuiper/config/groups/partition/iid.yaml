_target_: kuiper.data.partition.iid
_default_: true
_doc_: shuffled and split into equal parts
_even_: true
