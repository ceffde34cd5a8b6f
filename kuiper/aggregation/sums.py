"""Sums whose bits depend neither on where rows were computed nor on how many columns are summed at once."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import torch

from kuiper.aggregation import kernels

_BLOCK = 65_536  # columns whose float64 accumulator stays in the cache
_GRID = 2.0**-40  # below the resolution of float32 at 1e-5
_TO_GRID = 1.5 * 2.0**52 * _GRID  # a float64 near it is a multiple of the grid, so adding it rounds to the grid


def ordered_sum(
    rows_md: torch.Tensor, weights: Sequence[float] | None = None, chosen: Sequence[int] | None = None
) -> torch.Tensor:
    """Return the weighted sum over rows, one row after the other in float64: (m, d) -> (d,) float64.

    torch.sum regroups its terms by shape; this never does, so that a part of the columns
    gives the same bits as the whole.

    Args:
        weights: of all rows; None for 1 each.
        chosen: indices of the rows to add, in this order; None for all.
    """
    total = torch.zeros(rows_md.shape[1], dtype=torch.float64, device=rows_md.device)
    wide = torch.empty_like(total[:_BLOCK])
    order = range(len(rows_md)) if chosen is None else chosen
    for start in range(0, rows_md.shape[1], _BLOCK):
        part, rows = total[start : start + _BLOCK], rows_md[:, start : start + _BLOCK].unbind()
        term = wide[: len(part)]
        for index in order:
            part.add_(term.copy_(rows[index]), alpha=1.0 if weights is None else weights[index])
    return total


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
        total = torch.zeros(rows_md.shape[1], dtype=torch.float64, device=rows_md.device)
    is_native = rows_md.is_cpu and rows_md.dtype in kernels.NATIVE and rows_md.stride(1) == 1
    if is_native and rows_md.shape[1] >= _BLOCK:  # narrower rows do not pay for the import of Numba
        kernels.add_on_grid(rows_md, np.array(weights, float).reshape(len(rows_md)), _TO_GRID, total)
        return total
    wide, to_grid = torch.empty_like(total[:_BLOCK]), total.new_tensor(_TO_GRID)
    for start in range(0, rows_md.shape[1], _BLOCK):
        part = total[start : start + _BLOCK]
        term = wide[: len(part)]
        for row, weight in zip(rows_md[:, start : start + _BLOCK].unbind(), weights, strict=True):
            torch.add(to_grid, term.copy_(row), alpha=weight, out=term)
            part.add_(term.sub_(to_grid))
    return total


def finite_rows(rows_md: torch.Tensor) -> list[int]:
    """Return the indices of the rows without a NaN or an infinity."""
    return rows_md.isfinite().all(1).nonzero().flatten().tolist()


def ordered_mean(rows_md: torch.Tensor, chosen: Sequence[int] | None = None) -> torch.Tensor:
    """Return the mean over rows, or over the chosen ones, summed as above, in the dtype of the rows; NaN over none."""
    count = len(rows_md) if chosen is None else len(chosen)
    return ordered_sum(rows_md, chosen=chosen).div_(count).to(rows_md.dtype)
