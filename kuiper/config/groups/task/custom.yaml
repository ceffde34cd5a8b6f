_target_: kuiper.tasks.custom.Custom
_doc_: your own loss on outputs and targets of any structure; the primary metric is that loss
_targets_: any
_losses_: []
_kuiper_: nlp    # Kuiper's scripts plot the loss of this task
