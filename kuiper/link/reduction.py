"""All-reduce from plain messages. Rows are added in float64 and in node order, wherever the nodes are.

Large rows travel in buckets, so that the receive buffers stay small and transfers overlap with the sums.

Dimension letters: k nodes of a block, d parameters, P processes.
"""

import math
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from kuiper._base.memory import pieces
from kuiper._base.memory.pieces import Sink
from kuiper._base.roles import WORKER
from kuiper.aggregation.sums import finite_rows, ordered_mean, ordered_sum
from kuiper.link.channel import SUM, Channel
from kuiper.link.gathered import Gathered
from kuiper.link.schedule.base import Schedule
from kuiper.link.schedule.waiting import Quorum
from kuiper.link.transport.base import ANY, Message
from kuiper.topology import Exchange


def reduce_channels(
    width: int, processes: int, dtype: torch.dtype, nodes: int = 0, nth: int = 0
) -> tuple[Channel, Channel, Channel]:
    """Return the channels of the nth all-reduce of a step: parts of rows, of the mean, and of a running sum."""
    shares = 1 if _swaps(width, processes, dtype, nodes) else processes
    buckets, number = -(-width // (shares * pieces.LARGE)), 200 + 3 * nth
    parts = Channel("reduce", number, -(-width // (buckets * shares)), WORKER, WORKER, dtype=dtype)
    parts = replace(parts, unit="step" if buckets == 1 else "bucket")
    sums = replace(parts, name="running sum", number=number + 2, layout=SUM, columns=("count",), unit="bucket")
    return parts, replace(parts, name="reduced", number=number + 1, dtype=torch.float32), sums


def _swaps(width: int, processes: int, dtype: torch.dtype, nodes: int) -> bool:
    """Return True if two nodes exchange whole rows. That saves a round trip, and with 16 bits a third of the bytes."""
    return nodes == processes == 2 and (dtype.itemsize == 2 or not pieces.is_large(width))


class Reduction:
    """One all-reduce, as one process sees it.

    Args:
        rows: (k, d) of `nodes`, the block of this process.
        finite: True to leave out rows with a NaN or an infinity.
        sink: receives the mean. A piece of `rows` may be overwritten once the sink has got that piece.
        nth: counts the all-reduces of one step.
    """

    def __init__(
        self, schedule: Schedule, step: int, nodes: np.ndarray, rows: Tensor, finite: bool, sink: Sink, nth: int = 0
    ) -> None:
        self._schedule, self._transport, attendance = schedule, schedule.transport, schedule.transport.attendance
        self._step, self._nodes, self._rows, self._finite, self._sink = step, nodes, rows, finite, sink
        self._ranks = attendance.placement.ranks(WORKER)
        self._blocks = [attendance.blocks[rank] for rank in self._ranks]
        self._here = self._ranks.index(self._transport.rank)
        channels = reduce_channels(rows.shape[1], len(self._ranks), rows.dtype, sum(map(len, self._blocks)), nth)
        self._parts, self._means, self._sums = channels
        self._buckets = -(-rows.shape[1] // (self._parts.width * len(self._ranks)))

    async def run(self) -> None:
        """Compute the mean, with the algorithm that moves fewer bytes."""
        nodes, count, width = np.concatenate(self._blocks), len(self._ranks), self._rows.shape[1]
        if count == 1:
            return self._sink(0, ordered_mean(self._rows.float(), finite_rows(self._rows) if self._finite else None))
        if pieces.is_large(width) and len(nodes) > 2 * count and (np.diff(nodes) > 0).all():
            return await self._pass_running_sum()
        if self._finite and len(finite_rows(self._rows)) < len(self._rows):  # every part must leave out the same rows
            self._rows = torch.where(self._rows.isfinite().all(1, keepdim=True), self._rows, math.nan)
        await (self._swap() if _swaps(width, count, self._rows.dtype, len(nodes)) else self._scatter_and_gather())

    async def _swap(self) -> None:
        """Let two nodes exchange their rows, and each compute the whole mean."""
        other, parts = 1 - self._here, -(-self._rows.shape[1] // self._parts.width)
        first = (self._step - 1) * parts + 1
        self._expect(self._parts, self._blocks[other], first)
        for part in range(-1, parts):
            if part + 1 < parts:  # a copy, because the last parts may still be queued when the rows are reused
                await self._send(self._parts, first + part + 1, self._nodes, self._part(part + 1).clone(), [other])
            if part >= 0:
                theirs = await self._receive(self._parts, first + part, 1)
                self._deliver(part, self._mean([theirs.rows[0], self._part(part)[0].float()]))

    def _mean(self, rows: list[Tensor]) -> Tensor:
        return ordered_mean(rows, finite_rows(torch.stack(rows)) if self._finite else None)

    async def _scatter_and_gather(self) -> None:
        """Let each process average its part of every bucket, and share it. A process sends (k + 1)(P - 1) / P rows.

        Processes read frames in the order in which they send them, so a frame that waits for memory blocks nothing.
        """
        count, here = len(self._ranks), self._here
        others = [place for place in range(count) if place != here]
        senders = np.sort(np.concatenate([self._blocks[place] for place in others]))
        leaders = self._leaders(others)
        order = np.argsort(np.concatenate([senders, self._nodes]))
        first = (self._step - 1) * self._buckets + 1
        self._expect(self._parts, senders, first)
        self._expect(self._means, np.sort(leaders), first)
        for bucket in range(-1, self._buckets + 1):
            if bucket + 1 < self._buckets:
                for place in others:
                    part = self._part((bucket + 1) * count + place)
                    await self._send(self._parts, first + bucket + 1, self._nodes, part, [place])
            if 0 <= bucket < self._buckets:
                theirs = await self._receive(self._parts, first + bucket, len(senders))
                rows = [*theirs.rows, *self._part(bucket * count + here).float()]
                mean = self._mean([rows[index] for index in order])
                await self._send(self._means, first + bucket, self._nodes[:1], mean[None], others)
                self._deliver(bucket * count + here, mean)
            if bucket > 0:
                means = await self._receive(self._means, first + bucket - 1, len(others))
                for index, mean in zip(np.argsort(leaders), means.rows, strict=True):
                    self._deliver((bucket - 1) * count + others[index], mean)

    async def _pass_running_sum(self) -> None:
        """Pass a float64 sum from process to process, and then the mean around the ring.

        On average a process sends 3 (P - 1) / P rows, however many nodes it has.
        """
        count, here = len(self._ranks), self._here
        before, after, last = (here - 1) % count, (here + 1) % count, here == count - 1
        chosen = finite_rows(self._rows) if self._finite else list(range(len(self._rows)))
        parts = range(-(-self._rows.shape[1] // self._parts.width))
        first, means = (self._step - 1) * len(parts) + 1, []
        for channel in (self._sums, self._means):
            self._expect(channel, self._leaders([before]), first)
        for part in parts:
            start, added = None, len(chosen)
            if here:
                got = await self._receive(self._sums, first + part, 1)
                start, added = got.rows[0], added + int(got.columns["count"][0])
            total = ordered_sum(self._part(part), chosen=chosen, start=start)
            if last:
                means.append(total.div_(added).float())
            else:
                columns = {"count": np.array([added], float)}
                await self._send(self._sums, first + part, self._nodes[:1], total[None], [after], columns)
        for part in parts:
            mean = means[part] if last else (await self._receive(self._means, first + part, 1)).rows[0].clone()
            if after != count - 1:
                await self._send(self._means, first + part, self._nodes[:1], mean[None], [after])
            self._deliver(part, mean)

    def _part(self, number: int) -> Tensor:
        """Return one part of the block's rows; zeros fill the last ones to the width of a frame."""
        width = self._parts.width
        part = self._rows[:, number * width : (number + 1) * width]
        return part if part.shape[1] == width else functional.pad(part, (0, width - part.shape[1]))

    def _deliver(self, number: int, mean: Tensor) -> None:
        offset = number * self._parts.width
        if offset < self._rows.shape[1]:
            self._sink(offset, mean[: self._rows.shape[1] - offset])

    def _leaders(self, places: Sequence[int]) -> np.ndarray:
        return np.array([self._blocks[place][0] for place in places])

    def _expect(self, channel: Channel, senders: np.ndarray, first: int) -> None:
        self._transport.expect(channel, lambda tick: Exchange.complete(senders, self._nodes[:1]), first)

    async def _send(
        self,
        channel: Channel,
        tick: int,
        nodes: np.ndarray,
        rows: Tensor,
        places: Sequence[int],
        columns: dict[str, np.ndarray] | None = None,
    ) -> None:
        along = Exchange.complete(nodes, np.sort(self._leaders(places)))
        ranks = [self._ranks[place] for place in places]
        await self._transport.send(Message(channel, tick, nodes, rows, along, columns), ranks)

    async def _receive(self, channel: Channel, tick: int, count: int) -> Gathered:
        receiver = int(self._nodes[0]) if channel.to_one else ANY
        return await self._schedule.receive(channel, tick, receiver, Quorum(minimum=count))
