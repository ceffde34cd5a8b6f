"""Order statistics of every column: by compiled sorting networks on a CPU, by torch's sort elsewhere.

Dimension letters: n rows, d parameters.
"""

from collections.abc import Sequence

from torch import Tensor

from kuiper.aggregation import batched, kernels
from kuiper.aggregation._finite import infinitely_far


def statistic(
    rule: str,
    what: str,
    rows_nd: Tensor,
    f: int,
    *,
    low: int | None = None,
    high: int | None = None,
    chosen: Sequence[int] | None = None,
) -> Tensor:
    """A statistic of every coordinate, (d,) in the rows' dtype and on their device.

    Args:
        rule: name of the rule, for the message.
        what: 'median' (midpoint of ranks `low` and `high`), 'trimmed_mean' (without the f lowest and f
            highest), 'meamed' and 'phocas' (mean of the n - f values nearest the median, the trimmed mean;
            equally near: the lower).
        rows_nd: any float dtype; not changed. Rows that are not finite are ordered last everywhere.
        low, high: ranks of the median, from 0; None for the middle ones.
        chosen: rows to take, each once or more often; None for all.

    Raises:
        JobFailed: more than f rows are not finite.
    """
    n = len(rows_nd) if chosen is None else len(chosen)
    low, high = (n - 1) // 2 if low is None else low, n // 2 if high is None else high
    compute = kernels.statistic if rows_nd.is_cpu else batched.statistic
    result = compute(rows_nd, what, f, low, high, (), chosen)
    if result is None:
        result = compute(rows_nd, what, f, low, high, infinitely_far(rule, rows_nd, f), chosen)
        assert result is not None  # it is None only for a non-finite row that is not among the last
    return result
