_target_: kuiper.optim.local_dp.LocalPrivacy
_default_: true
_doc_: no clipping or noise
