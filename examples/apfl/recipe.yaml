_doc_: each client predicts with a mix of the global model and a local one
_source_: Deng, Kamani & Mahdavi 2020
_sets_:
  algorithm: fedavg
  local_update: {_target_: kuiper.recipes.apfl.client, alpha: "${recipe.alpha}"}
  evaluate: {_target_: kuiper.recipes.apfl.evaluate, alpha: "${recipe.alpha}"}
_bounds_: {alpha: [0, 1]}
alpha: 0.5
