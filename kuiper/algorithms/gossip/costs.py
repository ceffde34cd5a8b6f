"""The bytes and seconds that each node of a block spends in a step."""

from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np

from kuiper.link import Channel, Link
from kuiper.link.clock import VirtualClock
from kuiper.link.transport.wire import node_bytes
from kuiper.record import Recorder
from kuiper.topology import Exchange

COSTS = ("bytes_out", "compute", "wait", "communicate")


class Costs:
    """Bytes of a frame an edge, and seconds on the job's clock; on the wall clock each node has those of its block.

    Attributes:
        spent: each of `COSTS` -> (k,) float64, since `begin`.
    """

    def __init__(self, link: Link, recorder: Recorder) -> None:
        self._clock, self._nodes, self._recorder = link.clock, link.nodes, recorder
        self._departed: dict[tuple[int, int], np.ndarray] = {}
        self.begin()

    def begin(self) -> None:
        """Begin a step."""
        self.spent = {name: np.zeros(len(self._nodes)) for name in COSTS}

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Add the seconds of a `with` block to a phase of each node, and of the process."""
        begun = self._clock.times_of(self._nodes)
        with self._recorder.phase(name):
            yield
        self.spent[name] += self._clock.times_of(self._nodes) - begun

    @contextmanager
    def sending(self, channel: Channel, step: int, edges: Exchange, attached: np.ndarray | int = 0) -> Iterator[None]:
        """Count a `with` block that sends rows along edges, with so many bytes (k,) beside each."""
        self.spent["bytes_out"] += edges.degrees(1 + self._nodes[-1])[1][self._nodes] * (node_bytes(channel) + attached)
        if isinstance(self._clock, VirtualClock):
            self._departed[channel.number, step] = self._clock.times.copy()
        with self.phase("communicate"):
            yield

    @contextmanager
    def gathering(self, channel: Channel, step: int, edges: Exchange) -> Iterator[None]:
        """Count a gather; on the virtual clock a node waits until its last row has left, and then communicates."""
        if not isinstance(self._clock, VirtualClock):
            with self.phase("wait"):
                yield
            return
        begun, left = self._clock.times_of(self._nodes), self._clock.times.copy()
        np.maximum.at(left, edges.receivers, self._departed.pop((channel.number, step))[edges.senders])
        with self._recorder.phase("wait"):
            yield
        ended = self._clock.times_of(self._nodes)
        waited = np.minimum(left[self._nodes], ended)
        self.spent["wait"] += waited - begun
        self.spent["communicate"] += ended - waited
