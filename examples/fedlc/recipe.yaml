_doc_: calibrates the logits by a client's number of samples of each class
_source_: Zhang et al. 2022
_sets_:
  algorithm: fedavg
  train_step: {_target_: kuiper.recipes.fedlc.step, tau: "${recipe.tau}"}
_bounds_: {tau: [0, null]}
tau: 1.0
