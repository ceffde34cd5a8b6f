"""The counterparts of `kernels` for a GPU: a few batched torch operations for each large block of columns.

Only results whose size does not depend on d are copied to the host.

Dimension letters: n rows, d parameters, w columns of a block, m vectors, p = n + 1 points, s segments of a block.
"""

from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor

from kuiper._base.memory.pieces import spans
from kuiper.aggregation._finite import non_finite_rows
from kuiper.aggregation.kernels import inner_products

VALUES = 1 << 24
"""Values per block: enough to hide the time of a launch, while temporaries stay below a gigabyte."""
SEGMENT = 256
"""Columns whose products are added in float32; the sums of segments are added in float64.

In whatever order the device adds, a product passes through at most SEGMENT + 2 roundings. With a = x - c and b = y - c,
an inner product is therefore within 1.6e-5 |a| |b| of a . b, whatever d is.
"""


def blocks(n: int, d: int) -> list[slice]:
    """Split d columns into blocks of about VALUES values, for n values per column."""
    width = max(1, VALUES // max(n, 1) // SEGMENT) * SEGMENT
    return [slice(start, min(start + width, d)) for start in range(0, d, width)]


def statistic(
    rows_nd: Tensor,
    what: str,
    f: int,
    low: int,
    high: int,
    last: Sequence[int] = (),
    chosen: Sequence[int] | None = None,
) -> Tensor | None:
    """Compute `kernels.statistic` with one sort per block."""
    if not last and non_finite_rows(rows_nd):
        return None
    n, d = len(rows_nd) if chosen is None else len(chosen), rows_nd.shape[1]
    result_d = rows_nd.new_empty(d)
    for columns in blocks(n, d):
        values_nw = rows_nd[:, columns]
        if last:
            values_nw = values_nw.index_fill(0, _indices(last, rows_nd), torch.inf)
        if chosen is not None:
            values_nw = values_nw.index_select(0, _indices(chosen, rows_nd))
        result_d[columns] = _of_sorted(values_nw.sort(0).values, what, f, low, high)
    return result_d


def _of_sorted(values_nw: Tensor, what: str, f: int, low: int, high: int) -> Tensor:
    kept = len(values_nw) - f
    if what == "median" and low == high:
        return values_nw[low]
    if what in ("median", "meamed"):
        centre_w = values_nw[low].double() * 0.5 + values_nw[high].double() * 0.5
    else:
        centre_w = _sum_in_order(values_nw[f:kept]) / (kept - f)
    if what in ("median", "trimmed_mean"):
        return centre_w
    start_w = (values_nw[kept:] - centre_w < centre_w - values_nw[:f]).sum(0)
    ranks_n1 = torch.arange(len(values_nw), device=values_nw.device)[:, None]
    return _sum_in_order(values_nw.where((ranks_n1 >= start_w) & (ranks_n1 - kept < start_w), 0)) / kept


def _sum_in_order(values_nw: Tensor) -> Tensor:
    """Add row after row in float64, as the kernels do; `sum` would regroup the terms."""
    if torch.are_deterministic_algorithms_enabled():  # then CUDA may refuse a `cumsum` of floats
        return values_nw.sum(0, dtype=torch.float64)
    return values_nw.cumsum(0, dtype=torch.float64)[-1]


def gram(rows_nd: Tensor, centre_d: Tensor, far: Sequence[int] = (), exact: bool = False) -> np.ndarray:
    """Compute `kernels.gram`: in float32 where that keeps every distance, else in float64.

    TF32 has too few digits for distances, so a process that has enabled it for matrix products also gets float64.
    """
    if inner_products.tries_float32(rows_nd, far, exact) and not multiplies_in_tf32():
        gram_pp = _multiplied(rows_nd, centre_d, far, torch.float32)
        if inner_products.keeps_distances(gram_pp, rows_nd):
            return gram_pp
    return _multiplied(rows_nd, centre_d, far, torch.float64)


def multiplies_in_tf32() -> bool:
    """Return True if CUDA may round the operands of a float32 matrix product to TF32."""
    matmul = torch.backends.cuda.matmul
    return bool(matmul.fp32_precision == "tf32" if hasattr(matmul, "fp32_precision") else matmul.allow_tf32)


def _multiplied(rows_nd: Tensor, centre_d: Tensor, far: Sequence[int], dtype: torch.dtype) -> np.ndarray:
    n, d = rows_nd.shape
    p = n + 1
    total_pp = rows_nd.new_zeros((p, p), dtype=torch.float64)
    for columns in blocks(p * -(-p // SEGMENT), d):
        width = columns.stop - columns.start
        points_pw = rows_nd.new_zeros((p, width + -width % SEGMENT), dtype=dtype)
        points_pw[:n, :width] = rows_nd[:, columns]
        if far:
            points_pw.index_fill_(0, _indices(far, rows_nd), 0)
        points_pw[:, :width].sub_(centre_d[columns])
        segments = points_pw.view(p, -1, SEGMENT).transpose(0, 1)
        products_spp = points_pw.new_empty((len(segments), p, p))
        torch.bmm(segments, segments.mT, out=products_spp)  # with `out`, autocast does not apply
        total_pp += products_spp.sum(0, dtype=torch.float64)
    upper = np.triu(total_pp.cpu().numpy())
    return upper + np.triu(upper, 1).T


def combine(rows_nd: Tensor, weights_mn: np.ndarray, divisors_m: np.ndarray) -> Tensor:
    """Compute `kernels.combine` with one product in float64 per block."""
    used = np.flatnonzero(weights_mn.any(0)).tolist()
    if not weights_mn[:, used].all() and set(non_finite_rows(rows_nd)) & set(used):  # 0 times NaN would spoil all
        return torch.cat([combine(rows_nd, weights_mn[[i]], divisors_m[[i]]) for i in range(len(weights_mn))])
    weights_mu = torch.tensor(weights_mn[:, used], dtype=torch.float64, device=rows_nd.device)
    divisors_m1 = weights_mu.new_tensor(divisors_m[:, None])
    index = slice(None) if len(used) == len(rows_nd) else _indices(used, rows_nd)
    result_md = rows_nd.new_empty((len(weights_mn), rows_nd.shape[1]))
    for columns in blocks(max(weights_mu.shape), rows_nd.shape[1]):
        result_md[:, columns] = (weights_mu @ rows_nd[index, columns].double()).div_(divisors_m1)
    return result_md


def squared_norms(rows_nd: Tensor, centre_d: Tensor | None = None) -> np.ndarray:
    """Compute `kernels.squared_norms`."""
    total_n = rows_nd.new_zeros(len(rows_nd), dtype=torch.float64)
    for columns in blocks(*rows_nd.shape):
        away_nw = rows_nd[:, columns].to(torch.float64, copy=True)
        if centre_d is not None:
            away_nw -= centre_d[columns]
        total_n += away_nw.square_().sum(1)
    return total_n.cpu().numpy()


def dots(rows_nd: Tensor, vector_d: Tensor) -> np.ndarray:
    """Compute `kernels.dots`."""
    total_n = rows_nd.new_zeros(len(rows_nd), dtype=torch.float64)
    for columns in blocks(*rows_nd.shape):
        total_n += rows_nd[:, columns].to(torch.float64, copy=True).mul_(vector_d[columns]).sum(1)
    return total_n.cpu().numpy()


def finite_means(rows_nd: Tensor) -> Tensor:
    """Compute `kernels.finite_means`."""
    result_d = rows_nd.new_empty(rows_nd.shape[1])
    for columns in blocks(*rows_nd.shape):
        values_nw = rows_nd[:, columns]
        finite_nw = values_nw.isfinite()
        result_d[columns] = _sum_in_order(values_nw.where(finite_nw, 0)) / finite_nw.sum(0).clamp_min_(1)
    return result_d


def majorities(rows_nd: Tensor, left_out: Sequence[int], margin: int = 1) -> Tensor:
    """Return the sign that most values of every column have, (d,) in the rows' dtype; also on a CPU.

    Args:
        left_out: rows that do not vote.
        margin: votes by which a sign must lead, at least 1. The result is 0 where neither does.
    """
    result_d = rows_nd.new_empty(rows_nd.shape[1])
    n, d = rows_nd.shape
    for columns in spans(d, rows_nd, n) if rows_nd.is_cpu else blocks(n, d):
        signs_nw = rows_nd[:, columns].sign()
        if left_out:
            signs_nw.index_fill_(0, _indices(left_out, rows_nd), 0)
        # Not a division by the margin: CUDA multiplies with its reciprocal, which makes 41 / 41 less than 1.
        result_d[columns] = signs_nw.sum(0, dtype=torch.float32).hardshrink(margin - 0.5).sign_()
    return result_d


def moments(rows_nd: Tensor, count: int = 2) -> Tensor:
    """Compute `kernels.moments`."""
    n, d = rows_nd.shape
    result = rows_nd.new_empty((count, d), dtype=torch.float64)
    for columns in blocks(n, d):
        result[0, columns] = _sum_in_order(rows_nd[:, columns]) / n
        if count > 1:
            squares_nw = (rows_nd[:, columns] - result[0, columns]).square_()
            result[1, columns] = (_sum_in_order(squares_nw) / max(n - 1, 1)).sqrt_()
    return result


def sampled_columns(first_d: Tensor, second_d: Tensor, count: int) -> tuple[np.ndarray, np.ndarray]:
    """Compute `kernels.sampled_columns`."""
    shares_d = torch.full_like(first_d, 1 / len(first_d))
    for vector_d in (first_d, second_d):
        squares_d = vector_d.square()
        if 0 < (size := float(squares_d.sum())) < np.inf:
            shares_d += squares_d.div_(size)
    shares_d /= shares_d.sum()
    reached_d = (shares_d * 2.0**60).long().cumsum(0)  # of floats it would differ from run to run
    wanted = (shares_d.new_tensor((np.arange(count) + 0.5) / count) * 2.0**60).long()
    columns = torch.searchsorted(reached_d, wanted).clamp_max_(len(first_d) - 1)
    return columns.cpu().numpy(), shares_d[columns].cpu().numpy()


def _indices(rows: Sequence[int], like: Tensor) -> Tensor:
    return torch.tensor(list(rows), dtype=torch.int64, device=like.device)
