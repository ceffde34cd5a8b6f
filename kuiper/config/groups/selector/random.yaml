_target_: kuiper.selection.random.Random
_default_: true
_doc_: uniform sampling without replacement
