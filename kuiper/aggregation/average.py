"""The mean of all rows, which one Byzantine row can break, and the mean of the finite values."""

import numpy as np
from torch import Tensor

from kuiper.aggregation import batched, kernels
from kuiper.aggregation._bounds import require
from kuiper.aggregation.gram import GramView, Weights, by_coordinate, in_n_space


@in_n_space
def average(view: GramView, f: int) -> Weights:
    """Mean of all rows, added in float64 in node order.

    Not robust: f is ignored and a non-finite entry passes through.

    Args:
        view: rows (n, d), n >= 1, any float dtype.
        f: ignored.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: there is no row.

    Laws: permutation (within rounding), translation, scale, orthogonal, identical rows, hull.
    """
    require("average", len(view), 0, factor=0, plus=1)
    return np.ones(len(view))


@by_coordinate
def average_finite(rows_nd: Tensor, f: int) -> Tensor:
    """In every coordinate the mean of the finite values; 0 where none is (AggregaThor: NaN).

    Not robust: it stands lost coordinates, not false ones. f is ignored.

    Args:
        rows_nd: (n, d), n >= 1, any float dtype.

    Returns:
        (d,), the input's dtype and device; added in float64 in node order.

    Raises:
        TooManyByzantine: there is no row.
    """
    require("average_finite", len(rows_nd), 0, factor=0, plus=1)
    return (kernels if rows_nd.is_cpu else batched).finite_means(rows_nd)
