_target_: kuiper.attacks.mimic.mimic
_doc_: copies one honest message; with warm_up steps, picks the worker that deviates most, to either side (the authors' code starts from a random direction, and looks to one side)
_acts_on_: gather
_source_: Karimireddy, He & Jaggi 2022, section 3.2
_bounds_: {target: [0, null], warm_up: [0, null]}
_only_with_: {target: {warm_up: 0}}
target: 0
warm_up: 0
