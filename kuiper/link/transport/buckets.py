"""Bucketed all-reduce with torch.distributed, which can begin during the backward pass as in DDP."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from kuiper._base.memory import pieces
from kuiper._base.memory.pieces import Sink
from kuiper.aggregation.sums import finite_rows, ordered_sum
from kuiper.link.transport.calls import Calls

_BUCKET = 4  # times the values of the smallest large model: 16 MiB


class BucketedMean:
    """One all-reduce of the rows (k, d) of every process.

    Gradients become ready from the last layer to the first, so every process starts the buckets in that order.

    Args:
        total: the number of rows in the mean, over all processes.
        memory: the device that the backend sends from.
        overwrite: True if `rows` may serve as the buffer.
    """

    def __init__(self, calls: Calls, rows: Tensor, total: int, memory: torch.device, overwrite: bool) -> None:
        self._calls, self._rows, self._total, self._memory = calls, rows, total, memory
        self._in_place = overwrite and len(rows) == 1
        self._chosen: Sequence[int] | None = None
        size = _BUCKET * pieces.LARGE
        self._spans = [slice(max(0, end - size), end) for end in range(rows.shape[1], 0, -size)]
        self._missing = [span.stop - span.start for span in self._spans]
        self._shares: list[Tensor] = []
        self._works: list[Any] = []

    def ready(self, offset: int, count: int) -> None:
        """Note that some columns of all rows are final, and start the buckets that this completes."""
        for index, span in enumerate(self._spans):
            self._missing[index] -= max(0, min(span.stop, offset + count) - max(span.start, offset))
        while len(self._shares) < len(self._spans) and not self._missing[len(self._shares)]:
            self._start_next()

    async def finish(self, sink: Sink, finite: bool) -> None:
        """Start the remaining buckets, and pass each to the sink when it has arrived. `finite` excludes `ready`."""
        if finite:
            self._chosen, self._in_place = finite_rows(self._rows), False
            count = torch.tensor([len(self._chosen)], device=self._memory)
            await asyncio.wrap_future(self._calls.submit(partial(dist.all_reduce, count)))
            self._total = int(count)
        while len(self._shares) < len(self._spans):
            self._start_next()
        for index, (span, share) in enumerate(zip(self._spans, self._shares, strict=True)):
            await asyncio.wrap_future(self._calls.submit(partial(self._wait, index)))
            sink(span.start, share.to(self._rows.device, torch.float32))

    def _start_next(self) -> None:
        rows = self._rows[:, self._spans[len(self._shares)]]
        if self._in_place:  # a float32 quotient is the rounded float64 quotient
            share = rows[0].div_(self._total)
        else:
            share = ordered_sum(rows, chosen=self._chosen).div_(self._total).to(rows.dtype)
        self._shares.append(share := share.to(self._memory))
        self._calls.submit(lambda: self._works.append(dist.all_reduce(share, async_op=True)))

    def _wait(self, index: int) -> None:
        self._works[index].wait()
