_doc_: clients train only the body, and fine-tune the whole model before they are scored
_source_: Oh, Kim & Yun 2022
_sets_:
  algorithm: fedavg
  local_update: {_target_: kuiper.recipes.fedbabu.update}
  personal_model:
    _target_: kuiper.recipes.fedbabu.fine_tune
    batch_size: ${batch_size}
    epochs: ${recipe.epochs}
    lr: ${recipe.lr}
_bounds_: {epochs: [0, null], lr: [0, null]}
# of the fine-tuning
epochs: 5
lr: 0.001
