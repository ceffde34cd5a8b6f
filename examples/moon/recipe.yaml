_doc_: contrasts a client's representations with those of the global model and of its own previous one
_source_: Li, He & Song 2021
_sets_:
  algorithm: fedavg
  local_update: {_target_: kuiper.recipes.moon.update, mu: "${recipe.mu}", temperature: "${recipe.temperature}"}
_bounds_: {mu: [0, null], temperature: [1.0e-6, null]}
mu: 1.0
temperature: 0.5
