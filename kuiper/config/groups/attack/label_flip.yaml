_target_: kuiper.attacks.data.label_flip
_doc_: trains with each label y replaced by classes - 1 - y
_acts_on_: labels
_source_: Biggio, Nelson & Laskov 2012
_also_: {LabelFlipping: {}}
