_target_: kuiper.aggregation.krum.multi_krum
_doc_: mean of the m updates with the best Krum scores (m defaults to n - f - 2, as in the authors' AggregaThor; the paper's experiments keep n - f, as does variant byzfl, which scores by one more neighbour)
_needs_: {f: 2, plus: 3}
_breakdown_: f < (n-2)/2
_cost_: n^2 d
_source_: Blanchard et al. 2017
_also_: {native-krum: {}, MultiKrum: {variant: byzfl}}
_types_: {m: int}
_bounds_: {m: [1, null]}
_most_: {m: {n: 1, f: -1}}
_choices_: {variant: [paper, byzfl, garfield, epfml]}
m: null
variant: paper
