"""Answers that nodes work on, for algorithms that do not wait for all of them.

They are data, so that a checkpoint holds them. When one arrives is known as soon as its node begins, so an answer is
computed only when it counts.
"""

from __future__ import annotations

import heapq
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import NamedTuple, Protocol

import numpy as np
import torch

from kuiper.errors import QuorumLost
from kuiper.link.channel import STEP, Channel
from kuiper.link.clock import VirtualClock
from kuiper.link.gathered import Gathered

Compute = Callable[[Channel, int, np.ndarray, torch.Tensor, int, int], Awaitable[Gathered]]
"""(channel of the request, step, nodes (k,), row (d,), asker, minimum) -> the answers of the nodes.

Where processes are lost there may be fewer, but not fewer than the minimum.
"""


class Task(NamedTuple):
    """Work of one node; of tasks that end at one instant, the one that began first comes first.

    Attributes:
        end: when its answer arrives, or when the node goes offline before that, in seconds.
        number: counts the tasks that have begun.
        version: step at which the model was sent.
        begun: when the node began, in seconds.
        lost: 1 if the node goes offline first.
    """

    end: float
    number: int
    node: int
    version: int
    begun: float
    lost: int


class Working(Protocol):
    """Answers that nodes work on, or that have come and are not collected yet."""

    state: dict[str, torch.Tensor]
    """All that a checkpoint needs to go on."""

    @property
    def working(self) -> np.ndarray:
        """The nodes, ascending."""


class InFlight:
    """The tasks of the nodes that one server asks.

    Args:
        clock: None where nothing takes time.
        server: the node that asks; its time is that of the last answer.

    Attributes:
        model: the channel of the requests, from the first one on.
        server: the same.
        version: of the newest request.
        models: by version, the row (d,) that tasks begin from.
    """

    def __init__(self, clock: VirtualClock | None, server: int) -> None:
        self._clock = clock
        self.server = server
        self._running: list[Task] = []
        """A heap: the next to end comes first."""
        self._begun = 0
        self._waiting = np.empty(0, np.int64)
        self.model: Channel
        self.version = 0
        self.models: dict[int, torch.Tensor] = {}

    def ask(self, model: Channel, version: int, nodes: np.ndarray, row: torch.Tensor) -> None:
        """Let nodes (k,) begin from a model (d,), in this order; they replace those that have not begun yet."""
        self._waiting, self.model, self.version = nodes, model, version
        self.models[version] = row

    @property
    def working(self) -> np.ndarray:
        """Nodes that have begun and not ended, ascending."""
        return np.sort(np.array([task.node for task in self._running], np.int64))

    async def collect(
        self, channel: Channel, count: int, concurrency: int | None, oldest: int, compute: Compute
    ) -> Gathered:
        """Return the first `count` answers on a channel, see `Link.collect`; `compute` is called once a version."""
        tasks, missing = self._next(count, concurrency, oldest)
        if not tasks and not missing:
            raise QuorumLost(
                f"{channel.name}, {channel.unit} {self.version}: no node works on an answer",
                "look for the first error: `kuiper logs JOB --errors`",
            )
        by_version: dict[int, list[int]] = {}
        for task in tasks:
            by_version.setdefault(task.version, []).append(task.node)
        parts = []
        for version, nodes in sorted(by_version.items()):
            part = await compute(self.model, version, np.sort(nodes), self.models[version], self.server, 0)
            parts.append(replace(part, rows=part.rows.clone()))  # the link may reuse its memory for the next
        self._forget()
        got, task_of = Gathered.joined(parts or [Gathered.none(channel)]), {task.node: task for task in tasks}
        counted = [task_of[node] for node in got.nodes.tolist()]
        lost = np.setdiff1d(list(task_of), got.nodes).astype(np.int64)  # with their process
        return replace(
            got,
            columns=got.columns | {STEP: np.array([task.version for task in counted], float)},
            seconds=np.array([task.end - task.begun for task in counted]),
            missing=np.union1d(np.array([task.node for task in missing], np.int64), lost),
            dropped=np.unique(np.array([task.node for task in missing if task.lost], np.int64)),
        )

    def _next(self, count: int, concurrency: int | None, oldest: int) -> tuple[list[Task], list[Task]]:
        """Go on until `count` answers have arrived, or nobody works any more; move the server's clock there.

        Returns:
            The tasks of the answers, and those that ended without an answer that counts.
        """
        arrived: list[Task] = []
        missing: list[Task] = []
        now = float(self._clock.times[self.server]) if self._clock else 0.0
        while len(arrived) < count:
            if not self._running or self._running[0].end > now:  # all that end at one instant end before others begin
                free = len(self._waiting) if concurrency is None else max(0, concurrency - len(self._running))
                self._begin(self._waiting[:free], now)
                self._waiting = self._waiting[free:]
            if not self._running:
                break
            task = heapq.heappop(self._running)
            now = max(now, task.end)
            if task.lost or task.version < oldest:
                missing.append(task)
            else:
                arrived.append(task)
        if self._clock:
            self._clock.times[self.server] = now
        return arrived, missing

    def _begin(self, nodes: np.ndarray, now: float) -> None:
        if not len(nodes):
            return
        arrival, leaves = np.full(len(nodes), now), np.full(len(nodes), np.inf)
        if self._clock:
            arrival, leaves = now + self._clock.expected(self.model, nodes), self._clock.leaves(nodes, now)
        ends = np.maximum(np.minimum(arrival, leaves), now)
        for node, end, lost in zip(nodes.tolist(), ends.tolist(), (leaves <= arrival).tolist(), strict=True):
            self._begun += 1
            heapq.heappush(self._running, Task(end, self._begun, node, self.version, now, int(lost)))

    def _forget(self) -> None:
        """Drop the models that no task needs any more."""
        needed = {task.version for task in self._running}
        if len(self._waiting):
            needed.add(self.version)
        self.models = {version: row for version, row in self.models.items() if version in needed}

    @property
    def state(self) -> dict[str, torch.Tensor]:
        """The running tasks, and the models that they began from; {} without any."""
        if not self._running:
            return {}
        versions = sorted({task.version for task in self._running})
        return {
            "tasks": torch.tensor(sorted(self._running), dtype=torch.float64),
            "versions": torch.tensor(versions),
            "models": torch.stack([self.models[version] for version in versions]),
        }

    @state.setter
    def state(self, state: dict[str, torch.Tensor]) -> None:
        if not state:
            return
        self._running = [
            Task(end, int(number), int(node), int(version), begun, int(lost))
            for end, number, node, version, begun, lost in state["tasks"].tolist()
        ]
        self._begun = max(task.number for task in self._running)
        self.models = dict(zip(state["versions"].tolist(), state["models"], strict=True))
