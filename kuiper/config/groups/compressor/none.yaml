_target_: kuiper.compression.float32
_default_: true
_doc_: no compression; updates are sent in row_dtype
_source_: ""
