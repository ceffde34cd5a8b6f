_target_: kuiper.topology.known_graphs.social
_doc_: a social network from NetworkX; num_workers must equal its number of nodes
_source_: Knuth 1993, Davis et al. 1941, Zachary 1977, Breiger & Pattison 1986
_beside_: [weights]
_choices_: {name: [les_miserables, davis_women, karate_club, florentine_families], weights: [metropolis, uniform, lazy]}
name: les_miserables
weights: metropolis
