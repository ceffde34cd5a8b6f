_target_: kuiper.tasks.classification.Classification
_default_: true
_doc_: single-label classification; the primary metric is top_1
_targets_: classes
_losses_: [cross_entropy, nll, mse, bce]
_kuiper_: cv
_also_: {cv: {}, text_clf: {}}
