_doc_: each client learns an elementwise mix of its own last layer and the global one
_source_: Zhang et al. 2023
_sets_:
  algorithm: fedavg
  local_update:
    _target_: kuiper.recipes.fedala.client
    batch_size: ${batch_size}
    eta: ${recipe.eta}
    fraction: ${recipe.fraction}
  personal_model:
    _target_: kuiper.recipes.fedala.personalize
    batch_size: ${batch_size}
    eta: ${recipe.eta}
    fraction: ${recipe.fraction}
_bounds_: {eta: [0, null], fraction: [0, 1]}
eta: 1.0
fraction: 0.8
