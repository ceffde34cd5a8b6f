_target_: kuiper.models.transformer.transformer
_doc_: small transformer for causal or masked language modelling, text classification and tagging
_source_: Vaswani et al. 2017; Lan et al. 2020
_engine_: sequential
_inputs_: tokens
_draws_: [dropout]
_losses_: [cross_entropy, mse, bce]
_types_: {embedding: int}
_bounds_: {width: [1, null], layers: [1, null], heads: [1, null], embedding: [1, null], dropout: [0, 0.99]}
# a multiple of heads
width: 128
layers: 2
heads: 4
# width of the embedding; null for width
embedding: null
# all layers have the same weights, as in ALBERT
shared: false
dropout: 0.1
