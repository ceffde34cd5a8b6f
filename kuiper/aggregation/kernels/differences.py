"""The compiled kernel that mixes the models of neighbours."""

import numpy as np

from kuiper.aggregation.kernels.cache import njit
from kuiper.aggregation.kernels.openmp import OPTIONS

BLOCK = 4096
"""Columns that are mixed at a time, so that each model is read from memory once."""


@njit(**OPTIONS)
def add_differences(
    out: np.ndarray,
    own: np.ndarray,
    rows: np.ndarray,
    strides: tuple[int, int, int],
    width: int,
    ends: np.ndarray,
    senders: np.ndarray,
    weights: np.ndarray,
    common: np.float32,
    room: np.ndarray,
) -> None:
    """Add common * sum over the edges e of node i of weights[e] * (rows[senders[e]] - own[i]) to out[i].

    Every product and sum is rounded to float32, in the order of the edges.

    Args:
        out, own, rows: the flat memory of three matrices, whose rows are `strides` apart and have `width` values.
        ends: (k + 1,); node i has the edges from ends[i] to ends[i + 1].
        room: (BLOCK,) scratch memory.
    """
    for column in range(0, width, BLOCK):
        count = min(BLOCK, width - column)
        for node in range(len(ends) - 1):
            target, mine = out[node * strides[0] + column :], own[node * strides[1] + column :]
            for edge in range(ends[node], ends[node + 1]):
                row, weight = rows[senders[edge] * strides[2] + column :], weights[edge]
                if edge == ends[node]:
                    for k in range(count):
                        room[k] = (row[k] - mine[k]) * weight
                else:
                    for k in range(count):
                        room[k] += (row[k] - mine[k]) * weight
            if ends[node] < ends[node + 1]:
                for k in range(count):
                    target[k] += room[k] * common
