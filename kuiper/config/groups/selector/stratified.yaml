_target_: kuiper.selection.stratified.Stratified
_doc_: uniform sampling in which attackers have their share of each round; the default with attackers
