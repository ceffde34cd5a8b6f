"""Attackers at a cut of a graph, which keep its two sides apart."""

import numpy as np
from torch import Tensor

from kuiper.attacks.dissensus import dissensus


def cut(
    honest_hd: Tensor,
    count: int,
    *,
    eps: float = 1.0,
    across: np.ndarray | None = None,
    pulls: np.ndarray | None = None,
) -> Tensor:
    """x_i - eps sum over honest k beyond the cut of (x_k - x_i) / count: `dissensus` along the cut alone.

    Each side agrees within itself, as it would without attackers, and learns nothing from the other. A node without an
    honest neighbour beyond the cut gets its own model back.

    Args:
        honest_hd: (1 + h, d): the receiver's own row, then those of its honest neighbours; not changed.
        count: attackers among its neighbours.
        eps: 1 undoes the pull of the other side; more drives the sides apart.
        across: (h,) mask of the neighbours beyond the cut. A job takes the cut that honest nodes cross most slowly
            (the sign of the Fiedler vector). None: all neighbours are beyond it.
        pulls: see `dissensus`.

    Returns:
        (count, d) in the input's dtype: one row expanded: copy it before you write to it.

    Raises:
        JobFailed: there is no receiver's row.
    """
    if across is not None:
        honest_hd = honest_hd[np.flatnonzero(np.append(True, across)).tolist()]
        pulls = None if pulls is None else pulls[across]
    return dissensus(honest_hd, count, eps=eps, pulls=pulls)
