_target_: kuiper.selection.power_of_choice.PowerOfChoice
_doc_: samples candidates in proportion to their data size and picks those with the highest last loss
_source_: Cho, Wang & Joshi 2020
_bounds_: {candidates: [1, null]}
# d, as a multiple of the clients to select
candidates: 2.0
