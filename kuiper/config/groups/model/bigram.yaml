_target_: kuiper.models.bigram.bigram
_doc_: the logits of the next token by the present one, a table; the baseline of language models
_engine_: batched
_inputs_: tokens
_per_token_: true
