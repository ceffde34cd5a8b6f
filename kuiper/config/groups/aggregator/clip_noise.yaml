_target_: kuiper.aggregation.noise.clip_noise
_doc_: mean of the updates clipped to norm c (by default the median norm), plus Gaussian noise of standard deviation sigma (by default 0.001 c)
_needs_: {f: 1, plus: 1}
_only_changes_: true
_gossips_: true
_breakdown_: each update moves the mean by at most c/n; the default c needs f < n/2
_cost_: n d
_source_: Sun et al. 2019
_also_: {weak_dp: {}}
_types_: {c: float, sigma: float}
_bounds_: {c: [1.0e-12, null], sigma: [0, null]}
c: null
sigma: null
