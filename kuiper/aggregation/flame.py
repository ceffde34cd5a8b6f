"""FLAME: cluster the clients' models, clip their updates to the median norm, and add noise."""

import numpy as np
from torch import Tensor

from kuiper.aggregation.clusters import mean_of_clipped
from kuiper.aggregation.gram import GramView, Weights, majority, squared_norms
from kuiper.aggregation.noise import with_noise
from kuiper.errors import JobFailed, SpecError

_TINY_SCALE = 1e-30
"""Replaces a learning rate of 0, at which all models are equal. The cluster is then that of very small steps."""


@with_noise
def flame(
    view: GramView,
    f: int,
    *,
    noise: float = 0.001,
    model: Tensor | None = None,
    scale: float = 1.0,
    generator: np.random.Generator | None = None,
) -> tuple[Weights, float]:
    """Average the majority cluster of the rows, clipped to the median norm S, and add noise (Nguyen et al. 2022).

    The cluster is that of HDBSCAN under the cosine distance of the models `model + scale * row`, with a minimum size of
    n // 2 + 1, `min_samples` 1 and a single cluster allowed. With these settings HDBSCAN is single linkage, stopped
    when a component holds a majority. S is the median over all rows, including the rejected ones.

    Args:
        view: rows (n, d), any float dtype. Non-finite rows are never in the cluster.
        f: the number of rows that may be non-finite, 2f < n.
        noise: lambda. The noise in each coordinate has the standard deviation lambda S.
        model, scale: see `Context`. Without a model the rows themselves are clustered.
        generator: of the noise; None for one that is always the same.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are non-finite, or the model is.
        SpecError: noise is negative.

    Laws: permutation; without noise, identical rows, a norm of at most S, and scale and orthogonal if the model is
    transformed too.
    """
    from scipy.cluster import hierarchy

    majority("flame", len(view), f)
    if not noise >= 0:
        raise SpecError(f"flame: noise = {noise} is negative", "give 0 or more")
    kept, least = view.near, len(view) // 2 + 1
    if len(kept) > least:
        distances = _cosine_distances(view, model, scale or _TINY_SCALE)
        tree = hierarchy.single(distances[np.triu_indices(len(kept), 1)])
        labels = hierarchy.fcluster(tree, tree[tree[:, 3] >= least, 2][0], "distance")
        kept = kept[labels == np.bincount(labels).argmax()]
    norms_m = np.sqrt(view.squared_norms())
    median = float(np.median(norms_m))
    return mean_of_clipped(norms_m, median, kept), noise * median


def _cosine_distances(view: GramView, model_d: Tensor | None, scale: float) -> np.ndarray:
    """Return the cosine distances between the models of the finite rows.

    Models are nearly parallel, so 1 - cos would lose its digits. It equals (|a - b|^2 - (|a| - |b|)^2) / (2 |a| |b|),
    and both differences follow from the rows without a subtraction of large numbers.
    """
    near = view.near
    squares = scale**2 * view.squared_norms()[near]
    growth, base = squares, 0.0  # |model + scale row|^2 - |model|^2, and |model|^2
    if model_d is not None:
        growth, base = squares + 2 * scale * view.products_with(model_d)[near], squared_norms(model_d[None])[0]
    if not np.isfinite(base):
        raise JobFailed("flame: the model is not finite", "the run diverged: lower the learning rate or the noise")
    lengths = np.sqrt(np.maximum(base + growth, 0))
    zero = lengths == 0
    lengths[zero] = 1
    radial = (growth[:, None] - growth) / (lengths[:, None] + lengths)
    across = scale**2 * view.squared_mm[np.ix_(near, near)] - radial**2
    across[across < 1e-12 * (squares[:, None] + squares)] = 0  # parallel models tie, whatever the rounding
    return np.where(zero[:, None] | zero, 1.0, across / (2 * lengths[:, None] * lengths))
