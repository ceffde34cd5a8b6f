_target_: gate.schedule
_doc_: constant, once it is this job's turn
path: ""
has_observer: false
