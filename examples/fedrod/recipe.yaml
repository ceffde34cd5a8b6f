_doc_: a shared model with the balanced softmax, and a personal head on top of it
_source_: Chen & Chao 2022
_sets_:
  algorithm: fedavg
  local_update: {_target_: kuiper.recipes.fedrod.client, gamma: "${recipe.gamma}"}
  personal_model: {_target_: kuiper.recipes.fedrod.personalize}
_bounds_: {gamma: [0, null]}
gamma: 1.0
