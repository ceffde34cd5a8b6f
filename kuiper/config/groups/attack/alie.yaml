_target_: kuiper.attacks.alie.alie
_doc_: A Little Is Enough; the honest mean minus z standard deviations (z defaults to -1.5 for gradients, as in ByzFL, and 1.5 for updates and models; null is the paper's formula). The authors' code shifts gradients the other way, with z = 1.5, and takes the moments of the attackers' own gradients
_acts_on_: gather
_derives_: z
_beside_: [knowledge, batches]
_source_: Baruch, Baruch & Goldberg 2019
_also_: {ALittleIsEnough: {}, ALittleIsEnoughAttack: {z: null}, lie: {z: -1.035, knowledge: own}}
_types_: {z: float}
_bounds_: {batches: [2, null]}
_choices_: {knowledge: [omniscient, own]}
_only_with_: {batches: {knowledge: own}}
z: -1.5
knowledge: omniscient
batches: 8
