"""Mix models on a CPU in one pass over memory."""

import numpy as np
import torch
from torch import Tensor

from kuiper._base.node_sets import among
from kuiper.link import Received
from kuiper.topology import Mixing


def can_add_differences(out: Tensor, own: Tensor, received: Received) -> bool:
    """Return True if `add_differences` accepts these arguments."""
    matrices = (out, own, received.gathered.rows)
    native = all(each.is_cpu and each.dtype == torch.float32 and each.stride(1) == 1 for each in matrices)
    return native and received.tamper is None


def add_differences(out: Tensor, own: Tensor, received: Received, nodes: np.ndarray, mixing: Mixing) -> Tensor:
    """Add sum over j of W_ij (x_j - own_i) to `out` in place, rounded as `Block.weighted_differences` rounds it.

    Args:
        out, own: (k, d) of `nodes`.
        received: the rows x_j, which may lack the last columns.
    """
    from kuiper.aggregation.kernels import differences

    got, exchange, common = received.gathered, received.exchange, mixing.common_weight
    edges = exchange.where(among(exchange.receivers, nodes) & among(exchange.senders, got.nodes))
    if not len(edges.senders):
        return out
    weights = mixing.of(edges.receivers, edges.senders) if common is None else np.ones(len(edges.senders))
    differences.add_differences(
        _flat(out),
        _flat(own),
        _flat(got.rows),
        (out.stride(0), own.stride(0), got.rows.stride(0)),
        got.rows.shape[1],
        np.append(np.searchsorted(edges.receivers, nodes), len(edges.senders)),
        np.searchsorted(got.nodes, edges.senders),
        weights.astype(np.float32),
        np.float32(1.0 if common is None else common),
        np.empty(differences.BLOCK, np.float32),
    )
    return out


def load_kernel() -> None:
    """Compile the kernel, or load it from the cache."""
    from kuiper.aggregation.kernels import differences

    flat, edge = np.zeros(1, np.float32), np.zeros(1, np.int64)
    differences.add_differences(flat, flat, flat, (1, 1, 1), 1, edge, edge, flat, flat[0], flat)


def _flat(rows: Tensor) -> np.ndarray:
    """Return the memory from the first value of a matrix to the last, including any gaps between its rows."""
    return rows.as_strided(((len(rows) - 1) * rows.stride(0) + rows.shape[1],), (1,)).numpy()
