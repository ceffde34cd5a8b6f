_target_: kuiper.models.thesis_mnist.thesis_mnist
_doc_: the elastic-gossip thesis's 784-1024-1024-1024-10 MLP with dropout; 2,913,290 parameters on MNIST
_engine_: sequential
_draws_: [dropout, input_dropout]
_losses_: [cross_entropy, mse, bce]
_bounds_: {hidden: [1, null], input_dropout: [0, 0.99], dropout: [0, 0.99]}
# widths of the hidden layers
hidden: [1024, 1024, 1024]
input_dropout: 0.2
dropout: 0.5
