_doc_: sharpness-aware local steps
_source_: Qu et al. 2022; Caldarola, Caputo & Ciccone 2022
_sets_:
  algorithm: fedavg
  train_step: {_target_: kuiper.recipes.fedsam.step, rho: "${recipe.rho}"}
_bounds_: {rho: [0, null]}
rho: 0.1
