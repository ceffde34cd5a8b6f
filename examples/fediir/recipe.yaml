_doc_: aligns the gradient of each client's last layer with the mean over clients, in two exchanges
_source_: Guo et al. 2023
_sets_:
  algorithm: {fedavg: {exchanges: 2}}
  local_update: {_target_: kuiper.recipes.fediir.client, penalty: "${recipe.penalty}"}
  server_update: {_target_: kuiper.recipes.fediir.server, decay: "${recipe.decay}"}
  server_message: {_target_: kuiper.recipes.fediir.message}
_bounds_: {penalty: [0, null], decay: [0, 1]}
penalty: 0.01
decay: 0.95
