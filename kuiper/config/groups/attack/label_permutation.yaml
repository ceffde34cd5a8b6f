_target_: kuiper.attacks.data.label_permutation
_doc_: trains with a fixed random permutation of the labels that changes every label
_acts_on_: labels
_source_: Oort (Lai et al. 2021)
