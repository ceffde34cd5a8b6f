"""Times at which simulated nodes are available, looked up without state: a function of the node and the time."""

from dataclasses import dataclass
from functools import cached_property
from itertools import chain

import numpy as np

from kuiper import random
from kuiper.errors import SpecError
from kuiper.files import traces
from kuiper.files.client_maps import ClientIds
from kuiper.files.user_paths import in_full

DAY = 86400


@dataclass(frozen=True)
class Availability:
    """Timelines of intervals in whole seconds, each repeated after a period, and the one that each node follows.

    A node is available at time t if begins[i] <= t mod period <= ends[i] for an interval i of its timeline.

    Attributes:
        begins, ends: (i,) float64, the intervals of all timelines, one timeline after the other; those of one ascend
            and do not overlap. One that goes on into the next period ends there; inf: it never ends.
        first: (m + 1,) int64, the index of the first interval of each timeline, and i.
        period: (m,) float64.
        timeline: (n,) int64, of each node.
    """

    begins: np.ndarray
    ends: np.ndarray
    first: np.ndarray
    period: np.ndarray
    timeline: np.ndarray

    @classmethod
    def of(
        cls, begins: np.ndarray, ends: np.ndarray, owner: np.ndarray, period: np.ndarray, timeline: np.ndarray
    ) -> Availability:
        """Sort intervals (i,) by their timeline, and join those that overlap.

        Args:
            begins, ends: in seconds; an interval that ends before it begins is none.
            owner: (i,) int64, the timeline of each interval.

        Raises:
            SpecError: no node is ever available.
        """
        period, begins = np.rint(period), np.rint(begins)
        ends = np.minimum(np.rint(ends), period[owner])
        real = (begins <= ends) & (begins < period[owner])
        if not np.isin(timeline, owner[real]).any():
            raise SpecError("no node is ever available", "give a trace in which some are", key="availability")
        begins, ends, owner = begins[real], ends[real], owner[real]
        order = np.lexsort((begins, owner))
        begins, ends, owner = begins[order], ends[order], owner[order]
        apart = period.max() + 1.0  # timelines side by side
        latest = np.maximum.accumulate(ends + owner * apart) - owner * apart  # end of an interval and those before it
        new = np.append(True, (owner[1:] != owner[:-1]) | (begins[1:] > latest[:-1]))
        begins, ends = begins[new], latest[np.append(new[1:], True)]
        first = np.searchsorted(owner[new], np.arange(len(period) + 1))
        used = np.flatnonzero(np.diff(first))
        one, last = first[used], first[used + 1] - 1
        goes_on = (begins[one] == 0) & (ends[last] >= period[used])  # into the next period
        ends[last[goes_on]] = np.where(one == last, np.inf, period[used] + ends[one])[goes_on]
        return cls(begins, ends, first, period, timeline)

    @cached_property
    def _apart(self) -> float:
        """Seconds between timelines that are laid side by side."""
        return float(self.period.max()) + 1.0

    @cached_property
    def _side_by_side(self) -> np.ndarray:
        """Begins of all intervals, (i,) ascending; whole numbers, and so exact."""
        return self.begins + np.repeat(np.arange(len(self.period)), np.diff(self.first)) * self._apart

    def available(self, nodes: np.ndarray, time: float) -> np.ndarray:
        """Mask (k,) of the nodes that are available at a time."""
        return self.leaves(nodes, time) > time

    def leaves(self, nodes: np.ndarray, time: float) -> np.ndarray:
        """Return when (k,) each node goes offline, in seconds: inf for never, before all times if it is not there."""
        timeline = self.timeline[nodes]
        phase = time % self.period[timeline]
        index = np.searchsorted(self._side_by_side, np.floor(phase) + timeline * self._apart, "right") - 1
        there = (index >= self.first[timeline]) & (self.ends[index] >= phase)
        last = np.where(there, time - phase + self.ends[index], -np.inf)
        return np.nextafter(last, np.inf)  # its last second is a part of the interval

    def when(self, nodes: np.ndarray, time: float, count: int) -> float:
        """Return the first time, from `time` on, at which `count` of the nodes are available.

        Where there are never so many within a period, it is the first at which any is; `time` where none ever is.
        """
        timeline = self.timeline[nodes]
        amount = self.first[timeline + 1] - self.first[timeline]
        nth = np.arange(amount.sum()) - np.repeat(np.cumsum(amount) - amount, amount)
        index, period = np.repeat(self.first[timeline], amount) + nth, np.repeat(self.period[timeline], amount)
        cycle = time - time % period
        cycle += np.where(cycle + self.ends[index] < time, period, 0.0)  # over: the next time that it comes
        begins = np.sort(np.maximum(cycle + self.begins[index], time))
        ends = np.sort(cycle + self.ends[index])
        if not len(begins):
            return time
        there = np.searchsorted(begins, begins, "right") - np.searchsorted(ends, begins, "left")
        return float(begins[np.argmax(there >= count)])  # the first of all where none has so many


def always(nodes: int, seed: int) -> None:
    """Let every node be available at any time."""


def trace(nodes: int, seed: int, clients: ClientIds | None = None, *, path: str) -> Availability:
    """Read the availability of a trace, see `kuiper.files.traces.timelines`; node i follows entry i mod n.

    Args:
        clients: of a client map. If the trace names them, each gets the entry with its id.
        path: of the file, absolute or from `~`.

    Raises:
        SpecError: the file is missing or malformed, or nobody in it is ever available.
    """
    timelines = list(traces.timelines(in_full("path", path, "availability"), clients).values())
    owner = np.repeat(np.arange(len(timelines)), [len(one.active) for one in timelines])
    begins = np.fromiter(chain.from_iterable(one.active for one in timelines), float)
    ends = np.fromiter(chain.from_iterable(one.inactive for one in timelines), float)
    period = np.array([one.finish_time for one in timelines])
    return Availability.of(begins, ends, owner, period, np.arange(nodes) % len(timelines))


def diurnal(
    nodes: int,
    seed: int,
    *,
    share: float = 0.23,
    slots: float = 1.4,
    peak: float = 2.0,
    spread: float = 4.0,
    sigma: float = 0.8,
    days: int = 6,
) -> Availability:
    """Draw availability that follows the day, as phones do that train while they charge and are idle.

    Each node has about `slots` intervals a day, normally distributed around one hour and log-normal in length. The
    defaults have the statistics of FedScale's trace of 107,749 phones: 0.21 of the time, 8 intervals in 6 days.

    Args:
        share: part of the time that a node's intervals take, on average; a little less is left where they overlap.
        slots: intervals a day.
        peak: hour of the day around which most are available.
        spread: standard deviation of an interval's middle, in hours.
        sigma: of the logarithm of an interval's length.
        days: after which all repeats.
    """
    most = max(1, round(slots * days))
    owner = np.repeat(np.arange(nodes), most)
    nth = np.tile(np.arange(most), nodes)
    day = np.floor((nth + random.uniforms(seed, "available on", owner)) * days / most)
    middle = day * DAY + 3600.0 * (peak + spread * random.normals(seed, "available from", owner, nth))
    length = (
        share * days * DAY / most * np.exp(sigma * random.normals(seed, "available for", owner, nth) - sigma**2 / 2)
    )
    begins = (middle - length / 2) % (days * DAY)
    ends = begins + length
    over = ends > days * DAY  # the part behind the end is there at the beginning
    begins, ends = np.append(begins, np.zeros(over.sum())), np.append(ends, ends[over] - days * DAY)
    owner = np.append(owner, owner[over])
    return Availability.of(begins, ends, owner, np.full(nodes, float(days * DAY)), np.arange(nodes))
