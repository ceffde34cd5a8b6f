_doc_: clients keep their models, and share the mean representation of each class
_source_: Tan et al. 2022
_sets_:
  algorithm: local_only
  local_update: {_target_: kuiper.recipes.fedproto.client, weight: "${recipe.weight}"}
  server_update: {_target_: kuiper.recipes.fedproto.server}
  server_message: {_target_: kuiper.recipes.fedproto.message}
  evaluate: {_target_: kuiper.recipes.fedproto.evaluate}
_bounds_: {weight: [0, null]}
weight: 1.0
