_target_: kuiper.attacks.own.random_row
_doc_: noise, either uniform in [0, scale) or Gaussian with standard deviation scale
_acts_on_: rows
_source_: Garfield (Guerraoui et al. 2021)
_also_: {noise: {distribution: gaussian}}
_choices_: {distribution: [uniform, gaussian]}
_bounds_: {scale: [0, null]}
distribution: uniform
scale: 1.0
