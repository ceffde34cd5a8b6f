"""The open requests of an asynchronous server on the virtual clock.

They are data, so that a checkpoint holds them. When one arrives is known as soon as its node begins, so an answer is
computed only when it counts.
"""

import heapq
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import numpy as np
import torch

from kuiper.boundary.messages import EMPTY
from kuiper.link.channel import ATTACHED, PASSES, STEP, Channel
from kuiper.link.clock import VirtualClock
from kuiper.link.gathered import Attached, Gathered
from kuiper.link.in_flight import Working
from kuiper.link.transport.wire import answer_bytes, attachment_bytes

Compute = Callable[[Channel, int, np.ndarray, torch.Tensor, int, int, Attached | None], Awaitable[Gathered]]
"""(channel of the request, step, nodes (k,), row (d,), asker, minimum, attached) -> the answers of the nodes.

Where processes are lost there may be fewer, but not fewer than the minimum.
"""
_MESSAGE, _EVERYONE, _IDLE = "message", -1, -1
_TOLERANCE = 0.01
"""The share of a task's time by which the size of its attachment may be misjudged. Even a number's length varies."""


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


class VirtualTasks(Working):
    """The tasks of the nodes that one server asks; the server's time is that of the last answer."""

    def __init__(self, clock: VirtualClock, server: int, compute: Compute) -> None:
        self._clock = clock
        self._server = server
        self._compute = compute
        self._running: list[Task] = []
        """A heap: the next to end comes first."""
        self._versions = np.full(len(clock.times), _IDLE)
        """The version of each node's running task."""
        self._begun = 0
        self.models = {}
        self._messages: dict[tuple[int, int], np.ndarray] = {}
        """The attachments of the open requests, by step and by receiver or _EVERYONE."""

    @property
    def working(self) -> np.ndarray:
        """Nodes that have begun and not ended, ascending."""
        return np.flatnonzero(self._versions != _IDLE)

    async def collect(self, channel: Channel, count: int, concurrency: int | None, oldest: int) -> Gathered:
        [self.models[self.request.step]] = self.request.rows
        tasks, missing = self._next(count, concurrency, oldest)
        if not tasks and not missing:
            raise self._nobody(channel)
        self._clock._decode(channel, np.full(len(tasks), self._server))
        by_version: dict[int, list[int]] = {}
        for task in tasks:
            by_version.setdefault(task.version, []).append(task.node)
        if any(version < self.request.step for version in by_version):
            # Workers checkpoint their state when they learn of a new step, which must be before they answer in it.
            nobody, row = np.empty(0, np.int64), self.models[self.request.step]
            await self._compute(self.request.channel, self.request.step, nobody, row, self._server, 0, None)
        parts = []
        for version, nodes in sorted(by_version.items()):
            model, row = self.request.channel, self.models[version]
            attached = {node: self._messages.get(self._key(version, node), EMPTY) for node in nodes}
            part = await self._compute(
                model, version, np.sort(nodes), row, self._server, 0, attached if model.attached else None
            )
            parts.append(replace(part, rows=part.rows.clone()))  # the link may reuse its memory for the next
        self.models = {version: self.models[version] for version in np.unique(self._versions[self.working]).tolist()}
        for task in tasks + missing:
            if self.request.channel.attached_per_receiver or task.version not in self.models:
                self._messages.pop(self._key(task.version, task.node), None)
        got, task_of = Gathered.joined(parts or [Gathered.none(channel)]), {task.node: task for task in tasks}
        counted = [task_of[node] for node in got.nodes.tolist()]
        self._correct_estimates(channel, got)
        lost = np.setdiff1d(list(task_of), got.nodes).astype(np.int64)  # with their process
        return replace(
            got,
            columns=got.columns | {STEP: np.array([task.version for task in counted], float)},
            seconds=np.array([task.end - task.begun for task in counted]),
            missing=np.union1d(np.array([task.node for task in missing], np.int64), lost),
            dropped=np.unique(np.array([task.node for task in missing if task.lost], np.int64)),
        )

    def _key(self, version: int, node: int) -> tuple[int, int]:
        return version, node if self.request.channel.attached_per_receiver else _EVERYONE

    def _correct_estimates(self, channel: Channel, got: Gathered) -> None:
        """Update the estimates of work and upload size from these answers. Their arrival times stay as estimated."""
        wrong = None
        if (sizes := self.request.answer_sizes) is not None and ATTACHED in got.columns:
            true = answer_bytes(channel, got)
            seconds = partial(self._clock.expected, self.request.channel, got.nodes)
            if not np.allclose(seconds(sizes.of(got.nodes)), seconds(true), rtol=_TOLERANCE, atol=0):
                wrong = sizes
            sizes.note(got.nodes, true)
        if channel.passes is not None and PASSES in got.columns and channel.passes.note(got.nodes, got.columns[PASSES]):
            wrong = channel.passes
        if wrong is not None:
            wrong.misjudged += 1

    def _next(self, count: int, concurrency: int | None, oldest: int) -> tuple[list[Task], list[Task]]:
        """Go on until `count` answers have arrived, or nobody works any more; move the server's clock there.

        Returns:
            The tasks of the answers, and those that ended without an answer that counts.
        """
        arrived: list[Task] = []
        missing: list[Task] = []
        now = float(self._clock.times[self._server])
        while len(arrived) < count:
            if not self._running or self._running[0].end > now:  # all that end at one instant end before others begin
                self._begin(self._dequeue(concurrency, len(self._running)), now)
            if not self._running:
                break
            task = heapq.heappop(self._running)
            now, self._versions[task.node] = max(now, task.end), _IDLE
            if task.lost or task.version < oldest:
                missing.append(task)
            else:
                arrived.append(task)
        self._clock.times[self._server] = now
        return arrived, missing

    def _begin(self, nodes: np.ndarray, now: float) -> None:
        if not len(nodes):
            return
        request, attached = self.request, np.zeros(len(nodes), np.int64)
        if request.attached is not None:
            self._messages |= {self._key(request.step, node): request.attached[node] for node in nodes.tolist()}
            attached += attachment_bytes(request.attached[node] for node in nodes.tolist())
        if request.answer_sizes is not None:
            attached += request.answer_sizes.of(nodes)
        arrival, leaves = now + self._clock.expected(request.channel, nodes, attached), self._clock.leaves(nodes, now)
        ends = np.maximum(np.minimum(arrival, leaves), now)
        self._versions[nodes] = request.step
        for node, end, lost in zip(nodes.tolist(), ends.tolist(), (leaves <= arrival).tolist(), strict=True):
            self._begun += 1
            heapq.heappush(self._running, Task(end, self._begun, node, self.request.step, now, int(lost)))

    @property
    def state(self) -> dict[str, torch.Tensor]:
        """The running tasks, and the models and messages that they began from; {} without any."""
        if not self._running:
            return {}
        versions = sorted({task.version for task in self._running})
        return {
            "tasks": torch.tensor(sorted(self._running), dtype=torch.float64),
            "versions": torch.tensor(versions),
            "models": torch.stack([self.models[version] for version in versions]),
            **{f"{_MESSAGE} {step} {node}": torch.from_numpy(each) for (step, node), each in self._messages.items()},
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
        self._versions[[task.node for task in self._running]] = [task.version for task in self._running]
        self.models = dict(zip(state["versions"].tolist(), state["models"], strict=True))
        for name in (name for name in state if name.startswith(_MESSAGE)):
            _, step, node = name.split()
            self._messages[int(step), int(node)] = state[name].cpu().numpy()
