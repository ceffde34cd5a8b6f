"""The robust learning rate: reverse the step in coordinates where too few clients agree."""

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation import batched
from kuiper.aggregation._bounds import require
from kuiper.aggregation._finite import infinitely_far
from kuiper.aggregation.gram import by_coordinate, combine


@by_coordinate
def rlr(rows_nd: Tensor, f: int, *, threshold: int | None = None) -> Tensor:
    """Average the rows, and negate each coordinate in which |sum_i sign(x_i)| < threshold (Ozdayi et al. 2021).

    Norms are not limited, so one row can move the result arbitrarily far.

    Args:
        rows_nd: (n, d), any float dtype. Non-finite rows are left out of the mean and of the vote.
        f: the number of rows that may be non-finite, f < n.
        threshold: the margin of votes that keeps the sign. None is f + 1, which attackers alone cannot reach.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: f >= n.
        JobFailed: more than f rows are non-finite.

    Laws: permutation, scale; threshold 0 is the mean, and a threshold above n is its negative.
    """
    require("rlr", len(rows_nd), f, factor=1, plus=1)
    threshold = f + 1 if threshold is None else threshold
    far = infinitely_far("rlr", rows_nd, f)
    weights_n = np.ones(len(rows_nd))
    weights_n[far] = 0
    mean_d = combine(rows_nd, weights_n[None], [weights_n.sum()])[0]
    if threshold <= 0:
        return mean_d
    signs_d = batched.majorities(rows_nd, far, threshold)
    return torch.mul(mean_d, signs_d.abs_().mul_(2).sub_(1), out=mean_d)
