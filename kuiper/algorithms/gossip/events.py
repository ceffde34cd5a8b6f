"""The order of events of asynchronous gossip: a pure function of device profiles, graph and seed.

A node computes a gradient, exchanges with a neighbour that it has drawn, and begins the next gradient. Every process
works out the same events, so a run has the same bits wherever its nodes are.
"""

import heapq
import threading
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from kuiper import random
from kuiper.devices.profiles import Profiles, transfer
from kuiper.topology import Exchange, Mixing, Topology

_KEPT_STEPS = 4
"""Steps whose ticks are kept, for rows that come from processes that are behind."""


@dataclass(frozen=True)
class Tick:
    """Events whose nodes all differ, so that their order does not matter.

    Attributes:
        nodes: (e,) whose gradient ends.
        partners: (e,) the neighbour that each exchanges with; the node itself where it has none.
        turns: (e,) the number of the gradient, of each node from 1.
    """

    nodes: np.ndarray
    partners: np.ndarray
    turns: np.ndarray

    @cached_property
    def mixing(self) -> Mixing:
        """The pairs, with a weight of 1/2 on each edge."""
        exchange = Exchange.between_pairs(self.nodes, self.partners)
        return Mixing(exchange, np.full(len(exchange.senders), 0.5))


@dataclass(frozen=True)
class StepOfEvents:
    """As many events as there are nodes.

    Attributes:
        first: number of its first tick; ticks are counted through all steps.
        times: (n,) seconds, when each node ended its last gradient.
        staleness: (n,) of the gradients that ended: exchanges that changed the node's model while it computed.
        node_staleness: (n,) of each node the mean over its gradients so far; 0 before the first.
        computed: (n,) seconds that each node took for its gradients that ended in this step.
    """

    first: int
    ticks: tuple[Tick, ...]
    times: np.ndarray
    staleness: np.ndarray
    node_staleness: np.ndarray
    computed: np.ndarray


class Events:
    """The events from the first step on; the event loop asks for steps, and receiving threads for ticks.

    Args:
        profiles: of the devices.
        samples: of a gradient.
        row_bytes: of a model on its way.
    """

    def __init__(self, profiles: Profiles, topology: Topology, seed: int, samples: float, row_bytes: int) -> None:
        self._topology, self._seed, self._nodes = topology, seed, topology.nodes
        self._computes = profiles.compute(np.arange(self._nodes), samples)
        self._latency, self._rate, self._size = profiles.latency, profiles.kbit_per_s, row_bytes
        self._times = np.zeros(self._nodes)
        self._changes = np.zeros(self._nodes, np.int64)  # of each model, by exchanges that others began
        self._turns = np.zeros(self._nodes, np.int64)  # gradients that have ended
        self._staleness = np.zeros(self._nodes, np.int64)  # the sum over these
        self._queue: list[tuple[float, int, int, int, int]] = []
        for node in range(self._nodes):
            self._begin(node, 1, 0.0)
        self._steps: dict[int, StepOfEvents] = {}
        self._made, self._next_tick = 0, 1
        self._lock = threading.Lock()

    def of(self, step: int) -> StepOfEvents:
        """Return the events of a step, from 1; those of the last few before it are kept, and others not."""
        with self._lock:
            self._make_until(step)
            for old in [made for made in self._steps if made <= step - _KEPT_STEPS]:
                del self._steps[old]
            return self._steps[step]

    def _make_until(self, step: int) -> None:
        while self._made < step:
            self._made += 1
            self._steps[self._made] = self._make()

    def exchange(self, tick: int) -> Exchange:
        """Return the edges of a tick, from 1."""
        with self._lock:
            while tick >= self._next_tick:
                self._make_until(self._made + 1)
            for made in self._steps.values():
                if made.first <= tick < made.first + len(made.ticks):
                    return made.ticks[tick - made.first].mixing.exchange
            return Mixing.none().exchange  # of a step that is long over

    def _begin(self, node: int, turn: int, now: float) -> None:
        """Put the end of a gradient that begins now, and of the exchange after it, in the queue."""
        partner = self._partner(node, turn)
        ends = now + self._computes[node]
        if partner != node:
            rate = np.minimum(self._rate[node], self._rate[partner])
            ends += max(self._latency[node], self._latency[partner]) + float(transfer(self._size, rate))
        # of those that end at once the earliest turn is first: a gradient may take no time at all
        heapq.heappush(self._queue, (float(ends), turn, node, partner, int(self._changes[node])))

    def _partner(self, node: int, turn: int) -> int:
        """Draw a neighbour; the node itself where it has none."""
        draw = float(random.uniforms(self._seed, "gossip partner", node, turn))
        if self._topology.is_complete:
            other = int(draw * (self._nodes - 1))
            return other + (other >= node) if self._nodes > 1 else node
        senders = self._topology.exchange(turn).senders_of(node)
        return int(senders[int(draw * len(senders))]) if len(senders) else node

    def _make(self) -> StepOfEvents:
        """Take the next n events, and put each in the first tick after all that share a node with it."""
        ticks: list[list[tuple[int, int, int]]] = []
        after = np.zeros(self._nodes, np.int64)  # the tick from which each node is free
        staleness, turns = np.empty(self._nodes, np.int64), self._turns.copy()
        for event in range(self._nodes):
            now, turn, node, partner, changes = heapq.heappop(self._queue)
            place = int(max(after[node], after[partner]))
            if place == len(ticks):
                ticks.append([])
            ticks[place].append((node, partner, turn))
            after[node] = after[partner] = place + 1
            staleness[event] = self._changes[node] - changes
            self._changes[partner] += partner != node
            self._staleness[node] += staleness[event]
            self._times[node], self._turns[node] = now, turn
            self._begin(node, turn + 1, now)
        first, self._next_tick = self._next_tick, self._next_tick + len(ticks)
        columns = (np.array(sorted(tick), np.int64).T for tick in ticks)
        of_nodes = self._staleness / np.maximum(self._turns, 1), (self._turns - turns) * self._computes
        return StepOfEvents(first, tuple(Tick(*column) for column in columns), self._times.copy(), staleness, *of_nodes)
