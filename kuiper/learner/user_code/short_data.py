"""Short versions of `local_data`, for the self-check and the warm-up.

A function that brings its own loop over `local_data` costs as much in a trial call as in a round. The first trial calls
stay whole, and show how few samples its loop can work with.
"""

import math
import mmap
import operator
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress

import torch

from kuiper._base.scoped import pushed
from kuiper.learner.user_code import local_data

_BATCHES = 2, 16
"""Lengths of short sets, in batches. The longer one serves code that splits its samples further."""


def succeeds_on_short_data(attempt: Callable[[], bool], lengths: Sequence[int]) -> bool:
    """Return True if an attempt succeeds with one of some lengths of `local_data`.

    Errors count as failures, because too few samples can cause any error.
    """
    for length in lengths:
        with suppress(Exception, SystemExit), local_data.at_most(length):
            if attempt():
                return True
    return False


class BatchWatch:
    """Finds the largest batch that some calls read from `local_data`.

    A short set must hold such a batch, because a loop that cycles an empty loader never ends. Samples that no
    DataLoader reads form one batch until autograd records an operation.
    """

    def __init__(self) -> None:
        self._shared = memoryview(mmap.mmap(-1, 16)).cast("q")  # A DataLoader's forked workers write to it too.
        self._graph = self._pending = 0

    def watching(self) -> AbstractContextManager[object]:
        return pushed(local_data.ON_READ, self._on_read)

    def short_lengths(self) -> tuple[int, ...]:
        """Return the lengths that are worth trying, in ascending order; none if no read was seen."""
        largest, length = self._shared
        lengths = (count * max(largest, self._pending) for count in _BATCHES)
        return tuple(each for each in lengths if 0 < each <= length / 2)

    def _on_read(self, count: int, length: int) -> None:
        largest, graph = self._shared[0], torch.autograd._get_sequence_nr()
        if graph != self._graph:
            largest, self._graph, self._pending = max(largest, self._pending), graph, 0
        elif self._pending == length:  # It was a look at all samples, such as a count of the labels.
            self._pending = 0
        loop, batch = local_data.reading_loop()
        if loop is None:
            self._pending += count
        elif loop.drop_last and batch > 1:  # The loader may cover only a part of the samples.
            batch = math.ceil(batch * max(1, length / (operator.length_hint(loop.dataset) or length)))
        self._shared[0], self._shared[1] = max(largest, batch), length
