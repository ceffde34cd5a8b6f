_target_: kuiper.tasks.tagging.Tagging
_doc_: multi-label classification; the primary metric top_1 is the precision of the highest-scoring tag
_targets_: tags
_losses_: [bce]
_kuiper_: cv
_also_: {tag: {}, tag-one-sample: {}}
