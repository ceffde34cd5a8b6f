_target_: kuiper.models.mlp.mlp
_doc_: multi-layer perceptron with ReLU
_engine_: sequential    # on a CPU it computes small ones together; batched suits a GPU
_draws_: [dropout]
_batch_norm_: {norm: batch}
_losses_: [cross_entropy, mse, bce]
_bounds_: {hidden: [1, null], dropout: [0, 0.99]}
_choices_: {norm: [none, batch]}
# widths of the hidden layers
hidden: [200]
dropout: 0.0
norm: none
