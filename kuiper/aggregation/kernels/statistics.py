"""Order statistics of the columns of rows on a CPU: the choice of a kernel, and its call."""

from collections.abc import Sequence
from functools import lru_cache

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.kernels.chunks import Part, parts, written
from kuiper.aggregation.kernels.network import network, ranks

STATISTICS = ("median", "trimmed_mean", "meamed", "phocas")
_IN_REGISTERS, _WORTH_IT = 128, 1 << 16
_COMPILED: set[tuple[object, ...]] = set()
"""Statistics whose code for registers there is: small inputs take it, too."""


def statistic(
    rows_nd: Tensor,
    what: str,
    f: int,
    low: int,
    high: int,
    last: Sequence[int] = (),
    chosen: Sequence[int] | None = None,
) -> Tensor | None:
    """A statistic of every column, (d,) in the rows' dtype; None where a row not in `last` is not finite.

    Args:
        what: one of STATISTICS.
        f: what a mean trims at each end, or leaves out.
        low, high: ranks whose midpoint is the median.
        last: rows that are ordered after all others in every column (the non-finite ones).
        chosen: rows that are looked at, once or more often; None for all.
    """
    picked = np.arange(len(rows_nd)) if chosen is None else np.asarray(chosen, np.int64)
    result = torch.empty(rows_nd.shape[1], dtype=rows_nd.dtype)
    for part in parts(rows_nd, last, np.inf):
        with written(result, part) as out:
            finite = statistic_of(part, picked, out, f, STATISTICS.index(what), low, high, rows_nd.shape[1])
        if not (finite or last):
            return None
    return result


def statistic_of(
    part: Part, chosen: np.ndarray, out: np.ndarray, f: int, what: int, low: int, high: int, d: int
) -> bool:
    """Write the statistic to `out`, compiled for registers where that pays (same bits); True if all is finite."""
    from kuiper.aggregation.kernels import order

    n, bad = len(chosen), np.empty(part.chunks)
    code = part.values.dtype, n, f, what, low, high
    if in_registers(n, d) or code in _COMPILED:
        _COMPILED.add(code)
        function = order.in_registers(*code).address
        part.share(order.by_registers, part.values, chosen, out, bad, function)
    else:
        part.share(order.in_cache, part.values, chosen, out, bad, _steps(n, f, what, low, high), what, f, low, high)
    return not np.count_nonzero(bad)


@lru_cache(maxsize=64)
def _steps(n: int, f: int, what: int, low: int, high: int) -> np.ndarray:
    """Return the network's compare-exchanges, (s, 2) int32."""
    return np.array(network(n, *ranks(n, f, what, low, high)), np.int32).reshape(-1, 2)


def in_registers(n: int, d: int) -> bool:
    """Return True if it pays to compile a network for n rows of d columns."""
    return n <= _IN_REGISTERS and n * d >= _WORTH_IT
