_doc_: distils the global model's predictions for the classes that are not the true one
_source_: Lee et al. 2022
_sets_:
  algorithm: fedavg
  train_step: {_target_: kuiper.recipes.fedntd.step, beta: "${recipe.beta}", tau: "${recipe.tau}"}
_bounds_: {beta: [0, null], tau: [1.0e-6, null]}
beta: 1.0
tau: 1.0
