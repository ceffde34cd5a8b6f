"""The wall clock and the virtual clock of a job."""

import asyncio
import time
from collections.abc import Callable
from functools import cached_property

import numpy as np
import torch

from kuiper._base.node_sets import runs
from kuiper.devices.availability import Availability
from kuiper.devices.profiles import Profiles, transfer
from kuiper.link.channel import Channel
from kuiper.link.transport.wire import frame_bytes, node_bytes
from kuiper.topology import Exchange

AttachedBytes = Callable[[np.ndarray], tuple[np.ndarray, np.ndarray]]
"""Returns the bytes (k,) that are attached to the request of each node, and those attached to its answer."""


class WallClock:
    """Seconds since the job began on this machine; it goes on by itself, and knows nothing of devices."""

    def __init__(self) -> None:
        self.state: dict[str, torch.Tensor] = {}
        self.set(0.0)

    def set(self, elapsed: float) -> None:
        """Set the time since the job began, in seconds."""
        self._start = time.monotonic() - elapsed

    def now(self) -> float:
        return time.monotonic() - self._start

    def available(self, nodes: np.ndarray) -> np.ndarray:
        return np.ones(len(nodes), bool)

    def when(self, nodes: np.ndarray, count: int) -> float:
        return self.now()

    async def wait_until(self, nodes: np.ndarray, time: float) -> None:
        await asyncio.sleep(max(0.0, time - self.now()))

    def expected(self, model: Channel, nodes: np.ndarray, attached: int = 0) -> np.ndarray:
        """Return 1 for each node, since nothing is known of a device before it answers."""
        return np.ones(len(nodes))

    def charge(self, nodes: np.ndarray, samples: float | np.ndarray) -> None:
        """Do nothing."""

    def all_reduce(self, width_bytes: int, nodes: np.ndarray) -> None:
        """Do nothing."""

    def times_of(self, nodes: np.ndarray) -> np.ndarray:
        return np.full(len(nodes), self.now())

    def set_times(self, nodes: np.ndarray, times: np.ndarray) -> None:
        self.set(float(times.max()))


class VirtualClock:
    """Time as a pure function of device profiles; a gather moves it forward.

    Each node has a time of its own: a synchronous gossip step waits for neighbours only, and a server's time is that
    of the last row that counted.

    Args:
        profiles: of the workers; a server computes in no time, and its port has the bandwidth that they state.
        others: nodes that are no workers.
        availability: of the workers; None: always.

    Attributes:
        times: (n + others,) seconds.
        departed: by channel and step, the times at which rows left that are not gathered yet.
        attached: by channel among peers, the bytes (n,) that travel beside each sender's current row.
    """

    def __init__(self, profiles: Profiles, others: int = 1, availability: Availability | None = None) -> None:
        self.profiles = profiles
        self.availability = availability
        self.workers = len(profiles.ms_per_sample)
        self.times = np.zeros(self.workers + others)
        self.departed: dict[tuple[int, int], np.ndarray] = {}
        self.attached: dict[int, np.ndarray] = {}
        self._busy_until = np.zeros(self.workers)
        self._encode_seconds = self._decode_seconds = np.zeros_like(self.times)
        self._charges_coding = False

    def _set_coding_cost(self, encode_ns: float, decode_ns: float) -> None:
        """Charge so many nanoseconds per value on a server and on the median device, and on others by their speed."""
        speeds, slowness = self.profiles.ms_per_sample, np.ones_like(self.times)
        if (median := np.median(speeds)) > 0:
            slowness[: self.workers] = speeds / median
        self._encode_seconds, self._decode_seconds = 1e-9 * encode_ns * slowness, 1e-9 * decode_ns * slowness
        self._charges_coding = True

    def _encoding(self, channel: Channel, nodes: np.ndarray) -> np.ndarray | float:
        """Return the seconds (k,) that each node needs to encode one row of a channel."""
        return 0.0 if channel.compressor is None else channel.width * self._encode_seconds[nodes]

    def _decode(self, channel: Channel, receivers: np.ndarray) -> None:
        """Let nodes decode one row of a channel for each time that they are named."""
        if channel.compressor is not None:
            np.add.at(self.times, receivers, channel.width * self._decode_seconds[receivers])

    def _encode_and_decode(self, width: int, nodes: np.ndarray) -> None:
        """Let each node encode and decode one row of so many values."""
        self.times[nodes] += width * (self._encode_seconds + self._decode_seconds)[nodes]

    @property
    def state(self) -> dict[str, torch.Tensor]:
        """For checkpoints: the time at which each worker finishes the `Channel.work_after` of its last reply."""
        return {"busy until": torch.from_numpy(self._busy_until)}

    @state.setter
    def state(self, state: dict[str, torch.Tensor]) -> None:
        if state:
            self._busy_until[:] = state["busy until"].cpu().numpy()

    def now(self) -> float:
        return float(self.times.max())

    def available(self, nodes: np.ndarray) -> np.ndarray:
        """Mask (k,) of the workers that are available now."""
        return (
            np.ones(len(nodes), bool) if self.availability is None else self.availability.available(nodes, self.now())
        )

    def leaves(self, nodes: np.ndarray, time: float) -> np.ndarray:
        """Return when (k,) workers that are available at a time go offline; inf for never."""
        return np.full(len(nodes), np.inf) if self.availability is None else self.availability.leaves(nodes, time)

    def when(self, nodes: np.ndarray, count: int) -> float:
        """Return the first time at which `count` workers are available, see `Availability.when`."""
        return self.now() if self.availability is None else self.availability.when(nodes, self.now(), count)

    async def wait_until(self, nodes: np.ndarray, time: float) -> None:
        """Let nodes wait; those that are further stay there."""
        self.times[nodes] = np.maximum(self.times[nodes], time)

    def answers(
        self, model: Channel, askers: np.ndarray, nodes: np.ndarray, attached: AttachedBytes | None = None
    ) -> np.ndarray:
        """Return when the answer of each node to each asker arrives (e,), in seconds, if all ask now.

        A node that is asked by several answers one after the other, in the order in which their rows reach it.

        Args:
            model: the channel of the requests.
            askers: (e,) ascending.
            nodes: (e,) of each asker in the order in which its port serves those that come at one instant.
            attached: of a single server's requests and their answers.
        """
        assert model.reply is not None
        if (askers < self.workers).all():
            return self._answers_among_peers(model, Exchange(askers, nodes))
        down, up = frame_bytes(model, 1), node_bytes(model.reply)
        more_down, more_up = attached(nodes) if attached else (0, 0)
        parts, times = runs(askers), np.empty(len(nodes))
        for asker, part in parts:
            times[part] = self.times[asker] + self.profiles.download(nodes[part], down + more_down)
        if len(parts) == 1:
            times = np.maximum(times, self._busy_until[nodes]) + self._work(model.reply, nodes)
        else:
            times = self._one_after_the_other(nodes, times, model.reply)
        if model.reply.work_after:
            self._busy_until[nodes] = times + self.profiles.compute(nodes, model.reply.work_after)
        for _, part in parts:
            times[part] = self.profiles.upload(nodes[part], times[part], up + more_up)
        return times

    def expected(self, model: Channel, nodes: np.ndarray, attached: int | np.ndarray = 0) -> np.ndarray:
        """Return the seconds (m,) from a request to its answer, for each worker as if it were asked alone."""
        assert model.reply is not None
        profiles = self.profiles
        rate = np.minimum(profiles.kbit_per_s[nodes], profiles.server_kbit_per_s)
        moved = transfer(frame_bytes(model, 1) + node_bytes(model.reply) + attached, rate)
        return 2 * profiles.latency[nodes] + moved + self._work(model.reply, nodes)

    def _work(self, answer: Channel, nodes: np.ndarray) -> np.ndarray:
        """Return the seconds (m,) that each worker needs to compute and encode an answer."""
        return self.profiles.compute(nodes, answer.work_of(nodes)) + self._encoding(answer, nodes)

    def _answers_among_peers(self, model: Channel, back: Exchange) -> np.ndarray:
        """Return when answers arrive (e,) at nodes that share their bandwidth among all their transfers."""
        assert model.reply is not None
        there = Exchange(back.senders, back.receivers)
        reached = self.times[back.receivers] + self._seconds(model, there)
        done = self._one_after_the_other(back.senders, reached, model.reply)
        return done + self._seconds(model.reply, back)

    def _seconds(self, channel: Channel, exchange: Exchange) -> np.ndarray:
        """Return the time that the row of each edge takes (e,); both ends share their bandwidth among transfers."""
        to, by = exchange.receivers, exchange.senders
        if channel.compressor is not None and self._charges_coding:  # otherwise a row to oneself takes a share too
            exchange = exchange.where(to != by)
        received, sent = np.maximum(exchange.degrees(len(self.times)), 1)
        rate = np.minimum(self._kbit_per_s[to] / received[to], self._kbit_per_s[by] / sent[by])
        latency = np.where(by < self.workers, self._latency[by], self._latency[to])
        size = frame_bytes(channel, 1) + (self.attached[channel.number][by] if channel.number in self.attached else 0)
        return np.where(to == by, 0.0, latency + transfer(size, rate))

    def _one_after_the_other(self, nodes: np.ndarray, ready: np.ndarray, answer: Channel) -> np.ndarray:
        """Return when each piece of work is done (e,), if its node begins it once it is ready and idle."""
        order = np.lexsort((ready, nodes))
        nth = np.arange(len(order)) - np.searchsorted(nodes[order], nodes[order])  # of the work of one node
        seconds = self._work(answer, nodes)
        done, idle = np.empty(len(order)), self._busy_until.copy()
        for turn in range(int(nth.max(initial=-1)) + 1):
            work = order[nth == turn]
            done[work] = np.maximum(ready[work], idle[nodes[work]]) + seconds[work]
            idle[nodes[work]] = done[work]
        return done

    def times_of(self, nodes: np.ndarray) -> np.ndarray:
        """Return the time (k,) of each node."""
        return self.times[nodes]

    def set_times(self, nodes: np.ndarray, times: np.ndarray) -> None:
        """Continue from times (k,) that `times_of` returned."""
        self.times[nodes] = times

    def charge(self, nodes: np.ndarray, samples: float | np.ndarray) -> None:
        """Let nodes process so many samples, or each its entry of (n,); a server takes no time."""
        workers = nodes[nodes < self.workers]
        own = samples[workers] if isinstance(samples, np.ndarray) and samples.ndim else samples
        self.times[workers] += self.profiles.compute(workers, own)

    def arriving(self, channel: Channel, departed: np.ndarray, exchange: Exchange) -> np.ndarray:
        """Return when the row of each edge arrives (e,).

        Args:
            departed: by node, when its row left.
        """
        return departed[exchange.senders] + self._seconds(channel, exchange)

    @cached_property
    def _kbit_per_s(self) -> np.ndarray:
        others = len(self.times) - self.workers
        return np.concatenate([self.profiles.kbit_per_s, np.full(others, self.profiles.server_kbit_per_s)])

    @cached_property
    def _latency(self) -> np.ndarray:
        return np.concatenate([self.profiles.latency, np.zeros(len(self.times) - self.workers)])

    def all_reduce(self, width_bytes: int, nodes: np.ndarray) -> None:
        """Charge a ring all-reduce: 2 (n - 1) transfers of 1/n of the row, at the pace of the slowest link."""
        n = len(nodes)
        slowest = self.profiles.kbit_per_s[nodes].min()
        hop = self.profiles.latency[nodes].max() + transfer(width_bytes / n, slowest)
        self.times[nodes] = self.times[nodes].max() + 2 * (n - 1) * hop


class InstantClock(VirtualClock):
    """A virtual clock on which nothing takes time."""

    def __init__(self, workers: int, others: int = 1) -> None:
        super().__init__(Profiles(np.zeros(workers), np.full(workers, np.inf), np.zeros(workers), np.inf), others)

    def answers(
        self, model: Channel, askers: np.ndarray, nodes: np.ndarray, attached: AttachedBytes | None = None
    ) -> np.ndarray:
        return np.zeros(len(nodes))

    def arriving(self, channel: Channel, departed: np.ndarray, exchange: Exchange) -> np.ndarray:
        return np.zeros(len(exchange.senders))


Clock = WallClock | VirtualClock
"""The clock of a job: what time it is, who is available, and how long things take."""
