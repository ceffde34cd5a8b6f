_doc_: each client fits a personal model near the global one, and moves the global one towards it
_source_: Dinh, Tran & Nguyen 2020
_sets_:
  algorithm: fedavg
  local_update:
    _target_: kuiper.recipes.pfedme.client
    proximal: ${recipe.proximal}
    inner_steps: ${recipe.inner_steps}
    personal_lr: ${recipe.personal_lr}
  personal_model: {_target_: kuiper.recipes.pfedme.personalize}
_bounds_: {proximal: [0, null], inner_steps: [1, null], personal_lr: [0, null]}
proximal: 15.0
inner_steps: 5
personal_lr: 0.09
