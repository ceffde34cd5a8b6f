_target_: kuiper.tasks.language.Language
_doc_: next-token or masked-token prediction; the primary metric is perplexity (lower is better)
_targets_: tokens
_losses_: [cross_entropy]
_kuiper_: nlp
_also_: {nlp: {}}
