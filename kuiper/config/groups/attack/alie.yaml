_target_: kuiper.attacks.alie.alie
_doc_: A Little Is Enough; the honest mean minus z standard deviations (by default z is derived from n and f)
_acts_on_: gather
_derives_: z
_beside_: [knowledge, batches]
_source_: Baruch, Baruch & Goldberg 2019
_also_: {ALittleIsEnough: {z: -1.5}, ALittleIsEnoughAttack: {}, lie: {z: -1.035, knowledge: own}}
_types_: {z: float}
_bounds_: {batches: [2, null]}
_choices_: {knowledge: [omniscient, own]}
_only_with_: {batches: {knowledge: own}}
z: null
knowledge: omniscient
batches: 8
