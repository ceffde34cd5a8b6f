_target_: kuiper.tasks.classification.Classification
_doc_: audio classification; sets task to speech in training_perf, so that Kuiper's scripts plot top_1
_targets_: classes
_losses_: [cross_entropy, nll, mse, bce]
_kuiper_: speech
_also_: {voice: {}}
