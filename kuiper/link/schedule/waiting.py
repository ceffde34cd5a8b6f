"""Wait in real time for a quorum of rows, while senders are lost and rejoin."""

import time
from collections.abc import Awaitable, Callable
from math import inf
from typing import NamedTuple

import numpy as np

from kuiper.errors import QuorumLost
from kuiper.link.transport.attendance import SEE_LOGS
from kuiper.link.transport.mailbox import Mailbox


class Quorum(NamedTuple):
    """The condition that ends a gather: `quorum`, `deadline` and `minimum` of `Link.gather`."""

    size: int | None = None
    deadline: float | None = None
    minimum: int = 1

    @property
    def timeout(self) -> float:
        return inf if self.deadline is None else self.deadline


async def first_to_arrive(
    mailbox: Mailbox,
    step: int,
    quorum: Quorum,
    live: Callable[[np.ndarray], np.ndarray],
    ties: Callable[[np.ndarray, int], np.ndarray],
    rejoin: Callable[[], Awaitable[float]] | None = None,
) -> tuple[np.ndarray, np.ndarray]:
    """Return the senders whose rows count, and those that the deadline cut off, both ascending.

    Exactly the first rows count, however many have arrived when this coroutine wakes.

    Args:
        live: mask (m,) of given nodes whose process is alive.
        ties: (nodes (m,), step) -> keys (m,) that order the rows of one frame.
        rejoin: called when there are too few senders. It readmits restarted processes, and returns until when others
            may rejoin, on the monotonic clock.

    Raises:
        QuorumLost: fewer than the minimum of rows are still possible, or have arrived by the deadline.
    """
    minimum, ends = quorum.minimum, time.monotonic() + quorum.timeout
    mailbox.reach(step)
    while True:
        mailbox.signal.clear()
        senders, frames = mailbox.arrivals(step)
        arrived = frames > 0
        wanted = len(senders) if quorum.size is None else min(quorum.size, len(senders))
        try:
            possible = arrived | live(senders)
        except QuorumLost:
            if arrived.sum() < max(minimum, wanted):
                raise
            possible = arrived  # these rows suffice: the error belongs to the next gather
        if not possible.all() and (mailbox.arrivals(step)[1][~possible] > 0).any():
            continue  # a sender delivered its row and left between the two looks
        wanted = max(minimum, min(wanted, possible.sum()))
        overdue = time.monotonic() >= ends
        if arrived.sum() == wanted:
            return senders[arrived], senders[:0]
        if arrived.sum() > wanted:
            first = np.lexsort((ties(senders, step), frames, ~arrived))[:wanted]
            return np.sort(senders[first]), senders[:0]
        if overdue and arrived.sum() >= minimum:
            return senders[arrived], senders[~arrived]
        until = inf if overdue else ends
        if overdue or possible.sum() < minimum:
            until = min(until, await rejoin() if rejoin else 0.0)
            if (live(senders) & ~possible).any():  # some have rejoined: their time begins now
                ends = time.monotonic() + quorum.timeout
                continue
            if time.monotonic() >= until:
                break
        await mailbox.signal.wait(until)
    where = f"{mailbox.channel.name}, {mailbox.channel.unit} {step}"
    if not possible.any():
        raise QuorumLost(
            f"{where}: all {mailbox.channel.sender or 'sender'}s that it waits for are lost",
            f"{SEE_LOGS}, then `kuiper resume JOB`; with `recover: true`, kuiper resumes by itself",
        )
    if overdue:
        raise QuorumLost(
            f"{where}: {arrived.sum()} rows after the deadline of {quorum.deadline:g} s, {minimum} are needed; "
            f"missing: nodes {senders[~arrived].tolist()}",
            "raise `deadline`, or declare a larger `f`",
        )
    raise QuorumLost(
        f"{where}: {possible.sum()} of {len(senders)} senders are alive, {minimum} are needed",
        f"{SEE_LOGS}; to survive more, declare a larger `f`",
    )
