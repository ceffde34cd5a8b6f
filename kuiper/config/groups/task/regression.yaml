_target_: kuiper.tasks.regression.Regression
_doc_: real-valued targets; the primary metric is rmse (lower is better)
_targets_: numbers
_losses_: [mse]
_kuiper_: nlp    # of which Kuiper's scripts plot the loss
