_target_: kuiper.aggregation.krum.bulyan
_doc_: selects n - 2f updates with Krum, then averages the values nearest their median in each coordinate
_needs_: {f: 4, plus: 3}
_breakdown_: f < (n-2)/4
_cost_: n^2 d
_source_: El Mhamdi, Guerraoui & Rouault 2018
_also_: {native-bulyan: {m: null, variant: garfield}}
_types_: {m: int}
_bounds_: {m: [1, null]}
_most_: {m: {n: 1, f: -1, plus: -2}}
_choices_: {variant: [paper, garfield]}
m: 1
variant: paper
