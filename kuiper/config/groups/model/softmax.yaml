_target_: kuiper.models.softmax.softmax
_doc_: multinomial logistic regression
_engine_: batched    # except with cross_entropy, see `default_engine`
_losses_: [cross_entropy, mse, bce]
