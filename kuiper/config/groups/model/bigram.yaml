_target_: kuiper.models.bigram.bigram
_doc_: bigram lookup table; a baseline for language modelling
_engine_: batched
_inputs_: tokens
_per_token_: true
