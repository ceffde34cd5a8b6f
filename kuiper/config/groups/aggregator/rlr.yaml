_target_: kuiper.aggregation.rlr.rlr
_doc_: robust learning rate; the mean, negated in coordinates where the vote on signs has a margin below threshold (required; the authors use 4 of 10 clients and 8 of 40; null is f + 1)
_needs_: {f: 1, plus: 1}
_only_changes_: true
_breakdown_: none against large updates, unless they are clipped first
_cost_: n d
_source_: Ozdayi et al. 2021
_also_: {RobustLR: {}}
_types_: {threshold: int}
_bounds_: {threshold: [0, null]}
_most_: {threshold: {n: 1}}
threshold: null
