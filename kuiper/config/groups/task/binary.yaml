_target_: kuiper.tasks.binary.Binary
_doc_: two classes and one logit; scores are top_1 (the primary metric), f1 and auc
_targets_: classes
_losses_: [bce]
_kuiper_: speech
# true if the model ends in a sigmoid
probabilities: false
