_doc_: each client fits its private head, and then trains the shared body
_source_: Collins et al. 2021
_sets_:
  algorithm: {fedper: {private_layers: 1, head: []}}
  local_update: {_target_: kuiper.recipes.fedrep.update, head_passes: "${recipe.head_passes}"}
_bounds_: {head_passes: [1, null]}
head_passes: 10
