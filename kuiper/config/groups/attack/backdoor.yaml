_target_: kuiper.attacks.backdoor.backdoor
_doc_: trains on samples with a pixel, word or custom trigger and a target label; optionally with model replacement or Neurotoxin
_acts_on_: samples
_also_acts_on_: {forced: selection, local_steps: training, lr_scale: training, boost: updates}
_beside_: [forced]
_source_: Gu et al. 2017; Bagdasaryan et al. 2020; Zhang et al. 2022
_types_: {color: float, words: str, trigger: dict, start: int, end: int, every: int, forced: int, local_steps: int, lr_scale: float, boost: float}
_bounds_:
  target: [0, null]
  fraction: [0, 1]
  start: [1, null]
  end: [1, null]
  every: [1, null]
  forced: [1, null]
  local_steps: [1, null]
  lr_scale: [1.0e-6, null]
  boost: [1.0e-6, null]
  neurotoxin: [0, 1]
_only_with_: {patches: {words: null, trigger: null}, color: {words: null, trigger: null}}
# class that triggered samples should get
target: 0
# of each batch of an attacker that is poisoned; 0 only measures attack_success_rate
fraction: 0.3
# [top, left, height, width] of each part of the pixel trigger
patches: [[0, 0, 5, 5]]
# of the patches, as a normalized value; null is white
color: null
# put before each text, in place of the patches
words: null
# your function of a batch of inputs, in place of the patches
trigger: null
# each attacker trains on one patch or word, and tests show all
distributed: false
# first and last round or step of the attack, and the interval; null is all of them
start: null
end: null
every: null
# attackers that are selected in each of these rounds, in turn; null samples them like other clients
forced: null
# an attacker's own local steps, and the factor of its learning rate
local_steps: null
lr_scale: null
# factor of an attacker's update, for model replacement
boost: null
# fraction of the parameters, those with the largest clean gradient, that an attacker leaves alone
neurotoxin: 0.0
