_doc_: each client trains towards its own mixture of the clients' models, in which similar ones weigh more
_source_: Huang et al. 2021
_sets_:
  algorithm: local_only
  local_update: {_target_: kuiper.recipes.fedamp.client, proximal: "${recipe.proximal}"}
  server_update: {_target_: kuiper.recipes.fedamp.server}
  server_message: {_target_: kuiper.recipes.fedamp.message, alpha: "${recipe.alpha}", sigma: "${recipe.sigma}"}
_bounds_: {proximal: [0, null], alpha: [0, null], sigma: [1.0e-6, null]}
proximal: 1.0
alpha: 0.1
sigma: 1.0
