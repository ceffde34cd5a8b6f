_target_: kuiper.attacks.alie.alie
_doc_: Garfield's name for alie
_acts_on_: gather
_beside_: [knowledge, batches]
_source_: Baruch, Baruch & Goldberg 2019
_types_: {z: float}
_bounds_: {batches: [2, null]}
_choices_: {knowledge: [omniscient, own]}
_only_with_: {batches: {knowledge: own}}
z: -1.5
knowledge: omniscient
batches: 8
