"""Operations on arrays of node ids. On a few ids, NumPy's set functions take longer than a small model's gradient."""

from functools import lru_cache
from itertools import pairwise

import numpy as np

_REMEMBERED = 1024
"""Ids of the largest call of `among` whose result is kept."""


def among(nodes: np.ndarray, members: np.ndarray) -> np.ndarray:
    """Return `np.isin(nodes, members)`. Most steps ask the same as the step before, so results are remembered."""
    nodes, members = np.asarray(nodes, np.int64), np.asarray(members, np.int64)
    if nodes.ndim != 1 or nodes.size + members.size > _REMEMBERED:
        return np.isin(nodes, members)
    return _among(nodes.tobytes(), members.tobytes()).copy()


@lru_cache(maxsize=256)
def _among(nodes: bytes, members: bytes) -> np.ndarray:
    return np.isin(np.frombuffer(nodes, np.int64), np.frombuffer(members, np.int64))


def runs(nodes: np.ndarray) -> list[tuple[int, slice]]:
    """Return each distinct id of an ascending array, with the slice that holds it."""
    if not len(nodes):
        return []
    inner = [] if nodes[0] == nodes[-1] else (np.flatnonzero(np.diff(nodes)) + 1).tolist()
    return [(int(nodes[start]), slice(start, stop)) for start, stop in pairwise([0, *inner, len(nodes)])]
