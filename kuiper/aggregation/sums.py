"""Sums whose bits depend neither on where rows were computed nor on how many columns are summed at once."""

import math
from collections.abc import Sequence

import numpy as np
import torch

from kuiper._base.memory.allocator import advise
from kuiper._base.memory.buffers import empty, empty_like
from kuiper._base.memory.pieces import Sink, is_large, spans
from kuiper.aggregation import kernels
from kuiper.aggregation.kernels import layouts

Rows = torch.Tensor | Sequence[torch.Tensor]
"""A matrix (m, d), or m vectors (d,)."""
_SHARING = 4  # two float64 temporaries take the room of four float32 pieces
_COMPILED = 65_536  # columns; narrower rows do not pay for the import of Numba
_GRID = 2.0**-40  # below the resolution of float32 at 1e-5
_TO_GRID = 1.5 * 2.0**52 * _GRID  # a float64 near it is a multiple of the grid, so adding it rounds to the grid


def ordered_sum(rows_md: Rows, chosen: Sequence[int] | None = None, start: torch.Tensor | None = None) -> torch.Tensor:
    """Return the sum over rows, one row after the other in float64: (m, d) -> (d,) float64.

    torch.sum regroups its terms by shape; this never does, so that a part of the columns
    gives the same bits as the whole.

    Args:
        chosen: indices of the rows to add, in this order; None for all.
        start: (d,) float64, the sum of earlier rows; it is not changed.
    """
    total = _empty_row(rows_md, torch.float64).zero_() if start is None else start.clone()
    for span in spans(len(total), total, _SHARING):
        add_rows(total[span], _columns(rows_md, span), chosen)
    return total


def add_rows(total: torch.Tensor, rows_md: Rows, chosen: Sequence[int] | None = None) -> torch.Tensor:
    """Continue an `ordered_sum` in place, on a piece (d,) that fits the cache."""
    order = range(len(rows_md)) if chosen is None else chosen
    if total.is_cpu and all(rows_md[index].dtype == torch.float32 for index in order):
        with np.errstate(invalid="ignore"):  # NumPy widens the values on the fly, without a temporary
            for index in order:
                np.add(sums := total.numpy(), rows_md[index].numpy(force=True), out=sums)
        return total
    term = torch.empty_like(total)
    for index in order:
        total.add_(term.copy_(rows_md[index]))
    return total


def adding_to(total: torch.Tensor) -> Sink:
    """Return a sink that adds one more row to an `ordered_sum` (d,) in place."""

    def add(offset: int, values: torch.Tensor) -> None:
        for span in spans(len(values), total):
            add_rows(total[offset + span.start : offset + span.stop], [values[span]])

    return add


def divided(total: torch.Tensor, divisor: float, dtype: torch.dtype, in_place: bool = False) -> torch.Tensor:
    """Return a float64 sum (d,) over a divisor, rounded to a dtype. With `in_place`, it may overwrite a large sum."""
    is_native = total.is_cpu and dtype in kernels.NATIVE and is_large(len(total))
    mean = total.view(dtype)[: len(total)] if in_place and is_native else empty_like(total, dtype)
    for span in spans(len(total), total):
        if is_native:
            with np.errstate(all="ignore"):  # NumPy rounds on the fly, without a temporary
                np.divide(total[span].numpy(), divisor, out=mean[span].numpy())
        else:
            mean[span] = _divide(total[span].clone(), divisor)
    if in_place and is_native:
        advise(total.view(dtype)[len(total) :], "MADV_DONTNEED")  # That makes room for the new model.
    return mean


def _divide(total: torch.Tensor, divisor: float) -> torch.Tensor:
    """Divide in place. For a power of two, the faster multiplication has the same result."""
    return total.mul_(1 / divisor) if math.frexp(divisor)[0] == 0.5 else total.div_(divisor)


def _empty_row(rows_md: Rows, dtype: torch.dtype | None = None) -> torch.Tensor:
    like = rows_md if isinstance(rows_md, torch.Tensor) else rows_md[0]
    return empty(like.shape[-1:], like, dtype)


def _columns(rows_md: Rows, span: slice) -> Sequence[torch.Tensor]:
    return rows_md[:, span].unbind() if isinstance(rows_md, torch.Tensor) else [row[span] for row in rows_md]


def partial_sum(rows_md: torch.Tensor, weights: Sequence[float], total: torch.Tensor | None = None) -> torch.Tensor:
    """Return the weighted sum over rows, of terms rounded to multiples of 2^-40: (m, d) -> (d,) float64.

    Sums of such terms are exact below 2^13. So partial sums give the same bits however the rows are divided among
    them, and in whatever order they are added. Larger sums have the usual error of float64. It is the pre-rounding of
    Demmel & Nguyen, "Fast Reproducible Floating-Point Summation" (2013), with a fixed grid.

    Args:
        weights: (m,) of all rows, near 1: a mean over them has an error of 2^-41 at most.
        total: (d,) float64, another such sum, to add to in place; None for a new one.
    """
    if total is None:
        total = _empty_row(rows_md, torch.float64).zero_()
    is_native = rows_md.is_cpu and rows_md.dtype in kernels.NATIVE and rows_md.stride(1) == 1
    if is_native and rows_md.shape[1] >= _COMPILED:
        kernels.add_on_grid(rows_md, np.array(weights, float).reshape(len(rows_md)), _TO_GRID, total)
        return total
    to_grid = total.new_tensor(_TO_GRID)
    for span in spans(len(total), total, _SHARING):
        part, term = total[span], torch.empty_like(total[span])
        for row, weight in zip(_columns(rows_md, span), weights, strict=True):
            torch.add(to_grid, term.copy_(row), alpha=weight, out=term)
            part.add_(term.sub_(to_grid))
    return total


def add_change(new: torch.Tensor, old: torch.Tensor, weight: float, total: torch.Tensor, undo: bool = False) -> None:
    """Add new - old to a `partial_sum` (d,) in one pass.

    Args:
        new, old: vectors, or convolution weights with `old` in channels_last.
        undo: True to copy `old` to `new` as well.
    """
    if layouts.has_kernel(new, old):
        layouts.add_change_on_grid(new, old, weight, _TO_GRID, total, undo)
        return
    after, before = (each.movedim(1, -1).flatten() if each.dim() == 4 else each for each in (new, old))
    for span in spans(len(total), total):
        partial_sum((after[span] - before[span])[None], [weight], total[span])
    if undo:
        new.copy_(old)


def finite_rows(rows_md: torch.Tensor) -> list[int]:
    """Return the indices of the rows without a NaN or an infinity."""
    return np.flatnonzero(are_finite(rows_md)).tolist()


def are_finite(rows_md: torch.Tensor) -> np.ndarray:
    """Return the mask (m,) of the rows without a NaN or an infinity. Finite rows are read once."""
    finite = np.isfinite(rows_md.sum(1).tolist())
    for index in (~finite).nonzero()[0].tolist():  # a sum may overflow where no value does
        finite[index] = bool(rows_md[index].isfinite().all())
    return finite


def ordered_mean(rows_md: Rows, chosen: Sequence[int] | None = None) -> torch.Tensor:
    """Return the mean over rows, or over the chosen ones, summed as above, in the dtype of the rows; NaN over none."""
    count, mean = len(rows_md) if chosen is None else len(chosen), _empty_row(rows_md)
    for span in spans(len(mean), mean, _SHARING):
        total = torch.zeros_like(mean[span], dtype=torch.float64)
        mean[span] = _divide(add_rows(total, _columns(rows_md, span), chosen=chosen), count)
    return mean
