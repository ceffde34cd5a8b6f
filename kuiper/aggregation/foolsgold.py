"""FoolsGold: lower the weight of clients whose updates have pointed the same way over time."""

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation import kernels
from kuiper.aggregation._bounds import require
from kuiper.aggregation._finite import infinitely_far
from kuiper.aggregation.gram import Applied, GramView, gram, of_view
from kuiper.errors import SpecError

_PARALLEL = 1e-5
"""A cosine this close to 1 counts as 1. Step 3 would otherwise turn rounding errors into full weights."""


@of_view
def foolsgold(
    view: GramView, f: int, *, nodes: np.ndarray | None = None, state: dict[str, Tensor] | None = None
) -> Applied:
    """Average the rows with low weights for senders whose summed rows resemble another's (Fung et al. 2020).

    1. c_ij is the cosine of the sums of senders i and j, c_ii = 0, and v_i = max_j c_ij.
    2. Where v_i < v_j, c_ij is multiplied by v_i / v_j ("pardoning").
    3. w_i = 1 - max_j c_ij, divided by the largest.
    4. w_i becomes ln(w_i / (1 - w_i)) + 0.5, limited to [0, 1].

    The result is divided by the sum of the weights, and is zero if all of them are. Norms are not limited, so one
    attacker without an accomplice can move the result arbitrarily far.

    Args:
        view: rows (n, d), any float dtype. Non-finite rows are left out of the result and of the sums.
        f: the number of rows that may be non-finite, f < n.
        nodes: (n,) the ids of the senders; None for 0..n-1. Each row gets its sender's weight.
        state: holds `sum ID`, (d,), for each sender so far; None keeps nothing.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: f >= n.
        JobFailed: more than f rows are non-finite.
        SpecError: the rows have another width than the sums.

    Laws: permutation, scale, orthogonal.
    """
    nodes = np.arange(len(view)) if nodes is None else np.asarray(nodes)
    state = {} if state is None else state
    require("foolsgold", len(view), f, factor=1, plus=1)
    rows_md = view.vectors()
    finite = np.setdiff1d(np.arange(len(view)), infinitely_far("foolsgold", rows_md, f))
    senders, sender_of = np.unique(nodes[finite], return_inverse=True)
    sums = [_added(state, f"sum {node}", rows_md, finite[sender_of == k]) for k, node in enumerate(senders.tolist())]
    like = sums[0][None]
    sums_kd = torch.stack(sums, out=kernels.empty(len(sums), like) if like.is_cpu else None)
    weights_m = np.zeros(len(view))
    weights_m[finite] = _weights(gram(sums_kd, torch.zeros_like(sums[0]))[:-1, :-1])[sender_of]
    return view.mean(weights_m[None] / (weights_m.sum() or 1.0)), weights_m


def _added(state: dict[str, Tensor], key: str, rows_md: Tensor, indices: np.ndarray) -> Tensor:
    """Add a sender's rows to its sum, which is a tensor of its own, and return the sum."""
    dtype = torch.promote_types(rows_md.dtype, torch.float32)
    for index in indices.tolist():
        row_d, before_d = rows_md[index], state.get(key)
        if before_d is not None and before_d.shape != row_d.shape:
            raise SpecError(
                f"foolsgold: the sums of earlier calls have {len(before_d)} values, and the rows have {len(row_d)}",
                "make another aggregator for rows of another width",
            )
        state[key] = row_d.to(dtype, copy=True) if before_d is None else before_d.to(row_d.device, dtype) + row_d
    return state[key]


def _weights(products_kk: np.ndarray) -> np.ndarray:
    """Return the weights (k,) of senders from the inner products of their sums. A sum that overflowed gets none."""
    usable = np.isfinite(products_kk.diagonal())
    products_kk = np.where(usable & usable[:, None], products_kk, 0)
    norms = np.sqrt(products_kk.diagonal())
    norms[norms == 0] = 1
    cosines = products_kk / norms / norms[:, None]
    np.fill_diagonal(cosines, 0)
    highest = cosines.max(1)
    cosines *= np.divide(highest[:, None], highest, out=np.ones_like(cosines), where=highest[:, None] < highest)
    weights = 1 - cosines.max(1)
    weights[(weights < _PARALLEL) | ~usable] = 0
    weights = np.minimum(weights / (weights.max() or 1.0), 0.99)
    with np.errstate(divide="ignore"):
        return np.clip(np.log(weights / (1 - weights)) + 0.5, 0, 1)
