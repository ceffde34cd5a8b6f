"""Compiled loops over n points of which only inner products are known: distances, Weiszfeld's steps, Bulyan's turns.

With as few points, NumPy takes a hundred times longer to begin an operation than to carry it out.

Vectors are copied and sorted entry by entry: Numba would compile `np.sort`, or an error message for the shapes of
`a[:] = b`, for longer than all the rest here.
"""

import math

import numpy as np

from kuiper.aggregation.kernels.cache import njit
from kuiper.aggregation.kernels.memory import zeros
from kuiper.aggregation.kernels.openmp import INNER, OPTIONS

_OPTIONS = {**OPTIONS, "_nrt": True}


@njit(**_OPTIONS)
def weiszfeld(gram, squared, near, alpha, floor, iterations, tolerance):
    """Weights (n,) of the geometric median of points that count alpha (n,) each.

    Args:
        gram: (n, n) inner products, symmetric; zero for points that are infinitely far.
        squared: (n,) squared distances from where it starts; changed.
        near: (n,) bool, the points that are not infinitely far.
        floor: least distance that a weight is divided by.
        iterations: at most.
        tolerance: length of a step, relative to the median distance, at which it ends before; below 0 for never.
    """
    n = len(gram)
    weights, before, along = zeros((n,), np.float64), zeros((2, n), np.float64), zeros((n,), np.float64)
    distance, ascending = zeros((n,), np.float64), zeros((n,), np.int64)
    for turn in range(iterations):
        total, here = 0.0, False
        for i in range(n):
            distance[i] = np.maximum(math.sqrt(squared[i]), floor)
            here |= distance[i] == 0
        if floor == 0 and here:
            for i in range(n):
                weights[i] = alpha[i] if distance[i] == 0 else 0.0
            return weights
        for i in range(n):
            weights[i] = alpha[i] / distance[i]
            total += weights[i]
        for i in range(n):
            weights[i] /= total
        size, moved, farthest = _times(gram, weights, along), 0.0, 0.0
        for i in range(n):
            moved += (weights[i] - before[0, i]) * (along[i] - before[1, i])
            before[0, i], before[1, i], farthest = weights[i], along[i], max(farthest, distance[i])
        if turn > 0 and tolerance >= 0 and moved <= (tolerance * farthest) ** 2:
            _sort(distance, ascending)
            least = tolerance * (distance[ascending[(n - 1) // 2]] + distance[ascending[n // 2]]) / 2
            if moved <= least * least:
                break
        for i in range(n):
            squared[i] = max(gram[i, i] - 2 * along[i] + size, 0.0) if near[i] else np.inf
    return weights


@njit(**INNER)
def _times(gram, vector, along):
    """along = gram @ vector, row after row; returns vector @ gram @ vector."""
    for i in range(len(gram)):
        along[i] = 0
    whole = len(gram) - len(gram) % 4
    for j in range(0, whole, 4):  # four rows for each time that a sum is loaded and stored
        a, b, c, d = vector[j], vector[j + 1], vector[j + 2], vector[j + 3]
        for i in range(len(gram)):
            along[i] = along[i] + a * gram[j, i] + b * gram[j + 1, i] + c * gram[j + 2, i] + d * gram[j + 3, i]
    for j in range(whole, len(gram)):
        for i in range(len(gram)):
            along[i] += vector[j] * gram[j, i]
    total = 0.0
    for i in range(len(gram)):
        total += vector[i] * along[i]
    return total


@njit(**_OPTIONS)
def squared_distances(gram, far):
    """Squared distances (n, n) from inner products: inf to points that are infinitely far, 0 on the diagonal."""
    n = len(gram)
    squared = zeros((n, n), np.float64)
    for i in range(n):
        for j in range(n):
            if i != j:
                away = gram[i, i] + gram[j, j] - 2 * gram[i, j]
                squared[i, j] = np.inf if far[i] or far[j] else max(away, 0.0)
    return squared


@njit(**_OPTIONS)
def krum_in_turn(squared, nearest, counted, kept, bits):
    """Select a point of lowest score, take it away, and so on: weights (t, n) of each turn's mean of the best.

    Args:
        squared: (n, n) squared distances.
        nearest: how many others may ever count for a point.
        counted: (t,) int64, how many of these that are left a score sums in each turn, if there are as many.
        kept: (t,) int64, points in the mean of each turn.
        bits: distances, and scores, that are equal in as many are equal, and the lowest index is first.
    """
    n = len(squared)
    gone, scores, weights = zeros((n,), np.int64), zeros((n,), np.float64), zeros((len(counted), n), np.float64)
    ranked, rank_of = zeros((n, n), np.float64), zeros((n, n), np.int64)  # a column for each point; -1: it is gone
    ascending, left = zeros((n,), np.int64), zeros((n,), np.int64)
    for i in range(n):
        for j in range(n):
            scores[j] = _rounded(squared[i, j], bits)
        scores[i] = -1
        _sort(scores, ascending)
        for rank in range(n):
            ranked[rank, i], rank_of[ascending[rank], i] = squared[i, ascending[rank]], rank
    for turn in range(len(counted)):
        for i in range(n):
            scores[i], left[i] = 0, counted[turn]
        for rank in range(nearest):
            distances = ranked[rank + 1]
            for i in range(n):
                distance = distances[i]
                counts = (distance >= 0) & (left[i] > 0)
                scores[i] += distance if counts else 0.0
                left[i] -= counts
        for i in range(n):  # one that is gone is as if infinitely far: there are always enough others
            scores[i] = np.inf if gone[i] else _rounded(scores[i], bits)
        _sort(scores, ascending)
        for i in range(kept[turn]):
            weights[turn, ascending[i]] = 1 / kept[turn]
        gone[ascending[0]] = 1
        for i in range(n):
            ranked[rank_of[ascending[0], i], i] = -1
    return weights


@njit(**INNER)
def _sort(values, ascending):
    """Write the indices of values (n,) in ascending order, equal ones by index; by counting, which has no branch."""
    for i in range(len(values)):
        rank, value = 0, values[i]
        for j in range(len(values)):
            rank += (values[j] < value) | ((values[j] == value) & (j < i))
        ascending[rank] = i


@njit(**INNER)
def _rounded(score, bits):
    """Round to so many bits, a half to the even neighbour."""
    word, dropped = np.float64(score).view(np.int64), 53 - bits
    word += (1 << (dropped - 1)) - 1 + ((word >> dropped) & 1)
    return np.int64(word >> dropped << dropped).view(np.float64)
