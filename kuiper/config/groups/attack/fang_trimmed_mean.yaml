_target_: kuiper.attacks.fang.fang_trimmed_mean
_doc_: random values up to a factor b beyond the honest extremes, opposite to the sign of the honest mean
_acts_on_: gather
_source_: Fang et al. 2020, section 4.3
_bounds_: {b: [1, null]}
b: 2.0
