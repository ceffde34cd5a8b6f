"""FLTrust with a reference update that the server computes on its own root data."""

import numpy as np
from torch import Tensor

from kuiper.aggregation._bounds import require
from kuiper.aggregation.gram import GramView, Weights, in_n_space, squared_norms
from kuiper.errors import JobFailed


@in_n_space
def fltrust_root(view: GramView, f: int, *, root: Tensor | None = None) -> Weights:
    """Average the rows, rescaled to the root's norm, with weights max(0, cosine to the root) (Cao et al. 2021).

    The root is not part of the mean. The result is zero if no row has a positive cosine.

    Args:
        view: rows (n, d), any float dtype. Non-finite rows get no weight.
        f: the number of rows that may be non-finite, f < n. No honest majority is needed.
        root: (d,) the server's own update; None for the first row.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: f >= n.
        JobFailed: more than f rows are non-finite, or the root is.

    Laws: permutation; scale and orthogonal if the root is transformed too; a norm of at most the root's.
    """
    require("fltrust_root", len(view), f, factor=1, plus=1)
    root_d = view.rows_nd[0] if root is None else root
    length = np.sqrt(squared_norms(root_d[None])[0])
    if not np.isfinite(length):
        raise JobFailed(
            "fltrust_root: the server's own update is not finite", "the run diverged: lower the learning rate"
        )
    norms_m = np.sqrt(view.read_squared_norms())
    usable = np.isfinite(norms_m) & (norms_m > 0)
    trust = np.maximum(view.products_with(root_d)[usable] / norms_m[usable], 0)  # cosines, times the root's norm
    weights = np.zeros((1, len(view)))
    weights[0, usable] = trust / (trust.sum() or 1.0) * length / norms_m[usable]
    return weights
