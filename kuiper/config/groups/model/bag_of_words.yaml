_target_: kuiper.models.bag_of_words.bag_of_words
_doc_: logistic regression on a bag of words
_engine_: sequential
_inputs_: tokens
_per_token_: false
_losses_: [cross_entropy, mse, bce]
