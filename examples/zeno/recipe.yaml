_doc_: the server tests each client's model on a few clean training samples, and averages the best
_source_: Xie, Koyejo & Gupta 2019
_sets_:
  algorithm: fedavg
  local_update: {_target_: kuiper.recipes.zeno.client, samples: "${recipe.samples}"}
  server_update:
    _target_: kuiper.recipes.zeno.server
    attackers: ${num_byzantine}
    workers: ${num_workers}
    drop: ${recipe.drop}
    rho: ${recipe.rho}
_bounds_: {drop: [0, null], rho: [0, null], samples: [1, null]}
_types_: {drop: int}
# clients of a round that are left out; null: the attackers' share
drop: null
rho: 0.0005
# from each honest client of a round
samples: 4
