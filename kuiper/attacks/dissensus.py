"""Attacks on gossip: neighbours are pushed away from each other, or hear nothing of each other."""

import numpy as np
from torch import Tensor

from kuiper.errors import JobFailed


def dissensus(honest_hd: Tensor, count: int, *, eps: float = 1.0, pulls: np.ndarray | None = None) -> Tensor:
    """x_i - eps sum over honest k of W_ik (x_k - x_i) / sum over attackers j of W_ij.

    Together the attackers cancel the honest neighbours' pull on the node, eps times (He, Karimireddy & Jaggi 2022,
    definition 3).

    Args:
        honest_hd: (1 + h, d): the receiver's own row, then those of its honest neighbours; not changed.
        count: attackers among its neighbours.
        eps: 1 undoes the honest neighbours' pull.
        pulls: (h,) W_ik, as multiples of the attackers' mean weight. None: all neighbours have the same weight.

    Returns:
        (count, d) in the input's dtype: one row expanded: copy it before you write to it.

    Raises:
        JobFailed: there is no receiver's row.
    """
    own_d = _own(honest_hd).double()
    away_hd = honest_hd[1:].double() - own_d
    pull_d = away_hd.sum(0) if pulls is None else own_d.new_tensor(pulls) @ away_hd
    return (own_d - eps * pull_d / max(count, 1)).to(honest_hd.dtype).expand(count, -1)


def echo(honest_hd: Tensor, count: int) -> Tensor:
    """x_i: the receiver hears itself, and nothing passes through the attackers from one part of a graph to another.

    No rule around the node's own row can tell these rows from those of the best neighbours.

    Args, returns, raises: as `dissensus`.
    """
    return _own(honest_hd).expand(count, -1)


def _own(honest_hd: Tensor) -> Tensor:
    """Return the receiver's own row."""
    if not len(honest_hd):
        raise JobFailed("this attack needs the row of the node that it attacks", "choose an algorithm of peers")
    return honest_hd[0]
