"""The state of the other processes of a job: connected, lost, restarted."""

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from kuiper._base.roles import WORKER
from kuiper.errors import Cause, JobFailed, KuiperError, QuorumLost
from kuiper.link.placement import Placement

Notify = Callable[..., None]
LEFT = "left"
"""The reason that `gone` is given for an orderly goodbye."""
FAILED = "ended with an error"
"""The reason that `gone` is given when the process reports that it failed."""
SILENT = "was silent for "
"""The beginning of the reason that `gone` is given for a link that is cut; the seconds follow."""
SEE_LOGS = "look for the first error: `kuiper logs JOB --errors`"
_NAMED = 3
"""Lost processes that an error names."""


class Silence(str):
    """The reason that `gone` is given for a link that is cut. The peer may still be alive."""


@dataclass(frozen=True)
class FailurePolicy:
    """The policy for lost processes.

    Attributes:
        tolerate: processes that may be lost; None: the gathers decide.
        retry: restarts of each process.
        patience: seconds in which a restarted process should rejoin.
        ended: how a rank has ended for good, '' while that is not known.
        reassigns: True if other processes may answer for the workers of a lost one.
        awaits: True if workers stay with a process that may rejoin. Otherwise they move at once, and back when it has.
    """

    tolerate: int | None = None
    retry: int = 0
    patience: float = 0.0
    ended: Callable[[int], str] = lambda rank: ""
    reassigns: bool = False
    awaits: bool = True


class Attendance:
    """A list of the processes that are connected; a transport's threads write it, the event loop reads it.

    Args:
        placement: the nodes of every rank.
        names: of the processes, by rank.
        notify: called with (event, **values) for what a user should know.
        policy: for lost processes.

    Attributes:
        rank_of: (nodes,) rank of the process that hosts each node.
        blocks: by rank, the nodes that each hosts.
        alive: (processes,) mask of those that are connected.
        losses: (nodes,) how often each node has lost its process.
        first_lost: set once process 0 is lost.
        fatal: returns the error of a transport that cannot go on, or None.
        on_reassign: called with the nodes that have moved to other processes.
        on_readmit: called on process 0 with a restarted peer that all others have readmitted.
    """

    def __init__(
        self,
        placement: Placement,
        names: Sequence[str],
        notify: Notify | None = None,
        policy: FailurePolicy | None = None,
    ) -> None:
        self.placement = placement
        self.names = names
        self.fatal: Callable[[], KuiperError | None] = lambda: None
        self.on_reassign: list[Callable[[np.ndarray], None]] = []
        self.on_readmit: Callable[[int], None] = lambda rank: None
        self.rank_of = placement.rank_of.copy()
        self.alive = np.ones(len(placement.blocks), bool)
        self.losses = np.zeros(len(self.rank_of), np.int64)
        self.first_lost = threading.Event()
        self.blocks = placement.blocks
        self.workers = placement.nodes_of(WORKER)
        self.notify: Notify = notify or (lambda event, **values: None)
        self._policy = policy or FailurePolicy()
        self._takes_over: Callable[[int, int], bool] = lambda rank, node: True
        """Has a rank prepare for a node of a lost process; False if it cannot host that node."""
        self._lost: dict[int, float] = {}
        """When each was lost, on the monotonic clock; not those that said goodbye."""
        self._reasons: dict[int, str] = {}
        self._attempts = [0] * len(placement.blocks)
        self._returned: set[int] = set()
        """Ranks that have rejoined; they count from the next step on."""
        self._barred: set[int] = set()
        """Ranks that may not rejoin."""
        self._relieved: set[int] = set()
        """Ranks whose workers are with other processes until they rejoin."""
        self._lock = threading.Lock()

    def joined(self, rank: int, attempt: int) -> None:
        """Note that a process has joined, or rejoined."""
        with self._lock:
            self._attempts[rank] = attempt
            if not self.alive[rank]:
                self._returned.add(rank)

    def gone(self, rank: int, reason: str) -> bool:
        """Note that a process is gone; return False if that was known."""
        with self._lock:
            self._returned.discard(rank)
            if not self.alive[rank]:
                return False
            self.alive[rank] = False
            if reason != LEFT:
                self.losses[self.blocks[rank]] += 1
                self._lost[rank] = time.monotonic()
                self._reasons[rank] = reason
        if reason != LEFT:
            if rank == 0:
                self.first_lost.set()
            self.notify("gone", rank=rank, nodes=self._nodes_of(rank), reason=reason)
        return True

    def _nodes_of(self, rank: int) -> list[int]:
        """Return the nodes that a rank hosts, or would host if they had not moved."""
        return [int(node) for node in np.union1d(self.blocks[rank], self.placement.blocks[rank])]

    def barred(self, rank: int, reason: str) -> None:
        """Note that a lost process may not rejoin: it is not waited for any more."""
        with self._lock:
            if rank in self._barred or rank not in self._lost:
                return
            self._barred.add(rank)
            self._reasons[rank] += f", and was not let in again: it {reason}"
        self.notify("barred", rank=rank, nodes=self.blocks[rank].tolist(), reason=reason)

    def live(self, nodes: np.ndarray) -> np.ndarray:
        """Mask (m,) of the nodes whose process is connected.

        Raises:
            QuorumLost: more processes are lost than the policy tolerates.
            JobFailed: process 0 is lost: nothing would be recorded without it.
        """
        if error := self.fatal():
            raise error
        if 0 in self._lost:
            error = JobFailed(f"the server is gone: it {self._reasons[0]}", "look at the log of ps")
            raise error.because(Cause.SERVER_GONE, self.names[:1])
        tolerate = self._policy.tolerate
        if tolerate is not None and len(self._lost) > tolerate:
            raise QuorumLost(f"{len(self._lost)} processes are gone, on_failure tolerates {tolerate}", SEE_LOGS)
        return np.ones(len(nodes), bool) if self.alive.all() else self.alive[self.rank_of[nodes]]

    def expected(self, nodes: np.ndarray) -> np.ndarray:
        """Mask (m,) of the nodes whose process is connected or may rejoin; raises as `live` does."""
        before = self.may_return()
        live = self.live(nodes)
        returning = [*before, *self.may_return()]  # called twice: a process may leave or rejoin meanwhile
        return live | np.isin(self.rank_of[nodes], returning) if returning else live

    def reassign(self) -> bool:
        """Give the workers that are not expected to other processes; return False if that is not possible."""
        for rank in [rank for rank in self._relieved if self.alive[rank]]:
            self._relieved.remove(rank)
            home = np.setdiff1d(self.placement.blocks[rank], self.blocks[rank])
            self.rank_of[home] = rank
            self.losses[home] += 1  # their state stays behind
            self._update_blocks()
        if not self._policy.reassigns or self.alive.all():
            return self._policy.reassigns
        workers = self.workers
        expected = (self.expected if self._policy.awaits else self.live)(workers)
        expected |= np.isin(self.rank_of[workers], list(self._returned))
        lost, left = workers[~expected], np.unique(self.rank_of[workers[expected]])
        before, ranks = self.rank_of[lost], left.tolist()
        for turn, node in enumerate(lost.tolist()):
            in_turn = (ranks[(turn + later) % len(ranks)] for later in range(len(ranks)))
            self.rank_of[node] = next((rank for rank in in_turn if self._takes_over(rank, node)), self.rank_of[node])
        moved = lost[self.rank_of[lost] != before]
        if len(moved):
            self._relieved.update(() if self._policy.awaits else self.placement.rank_of[moved].tolist())
            self._update_blocks()
            self.notify("reassigned", nodes=moved.tolist(), ranks=ranks)
            for callback in self.on_reassign:
                callback(moved)
        return bool(ranks) and len(moved) == len(lost)

    def _update_blocks(self) -> None:
        self.blocks = tuple(np.flatnonzero(self.rank_of == rank) for rank in range(len(self.blocks)))

    def explained(self, error: QuorumLost) -> QuorumLost:
        """Return an error that also names the lost processes, each with the reason."""
        lost = [f"{self.names[rank]} {reason}" for rank, reason in sorted(self.lost().items())]
        more = [f"and {len(lost) - _NAMED} more"] if len(lost) > _NAMED else []
        explained = QuorumLost("; ".join([error.message, *lost[:_NAMED], *more]), error.remedy)
        return explained.because(Cause.QUORUM_LOST, (self.names[rank] for rank in sorted(self.lost())))

    def lost(self) -> dict[int, str]:
        """Return the reason by rank for each process that is lost."""
        with self._lock:
            return {rank: self._reasons[rank] for rank in self._lost}

    @property
    def returned(self) -> int:
        """A rank that has rejoined and does not take part yet; 0 without one."""
        return max(self._returned, default=0)

    def readmit(self, step: int, only: int | None = None) -> set[int]:
        """Let the processes that have rejoined, or one of them, take part from this step on; return their ranks."""
        with self._lock:
            returned = self._returned & (self._returned if only is None else {only})
            self._returned -= returned
            for rank in returned:
                self.alive[rank] = True
                self._lost.pop(rank, None)
        for rank in returned:
            self.notify("joined", step=step, rank=rank, nodes=self._nodes_of(rank), attempt=self._attempts[rank])
        return returned

    def may_return(self) -> dict[int, float]:
        """Return the lost ranks that are restarted, and until when each may rejoin (seconds, monotonic clock)."""
        with self._lock:
            until = {
                rank: lost + self._policy.patience
                for rank, lost in self._lost.items()
                if self._attempts[rank] < self._policy.retry
                and rank not in self._barred
                and not self._policy.ended(rank)
            }
        return {rank: end for rank, end in until.items() if time.monotonic() < end}

    def rejoin_deadline(self) -> float:
        """Return until when any lost process may rejoin, on the monotonic clock; 0 if none may."""
        return max(self.may_return().values(), default=0.0)
