_target_: kuiper.attacks.own.random_row
_doc_: random with normal noise of deviation 200
_acts_on_: rows
_source_: Blanchard et al. 2017
_choices_: {distribution: [uniform, gaussian]}
_bounds_: {scale: [0, null]}
distribution: gaussian
scale: 200.0
