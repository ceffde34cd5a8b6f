"""The inputs and outputs of `decide`: what a watcher sees, what it remembers, and what it can do."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus


class Access(Enum):
    """The outcome of a request to a host. A host that refuses the login is alive."""

    ANSWERS = auto()
    SILENT = auto()
    REFUSED = auto()


@dataclass(frozen=True)
class Run:
    """A run that may need a recovery, with the status of each process.

    Attributes:
        is_starting: a command is starting an attempt.
        candidates: the hosts that it may use, including spares. Empty if it cannot be moved.
        cut_off: its hosts that a probe has found to be cut off from the others.
        disk_problem: why the submitter cannot write to its run directory, or "".
        is_restarting: a recovery has begun to stop this attempt.
    """

    job: Job
    status: JobStatus
    is_starting: bool = False
    candidates: Sequence[str] = ()
    cut_off: frozenset[str] = frozenset()
    disk_problem: str = ""
    is_restarting: bool = False

    @property
    def hosts(self) -> set[str]:
        return {process.host for process in self.job.processes}


@dataclass(frozen=True)
class Observation:
    """Runs and hosts at one monotonic `time`. Spares are only asked while a run is in trouble."""

    time: float
    runs: Sequence[Run]
    access: Mapping[str, Access]


@dataclass(frozen=True)
class Limits:
    """The restarts in a row that a run may use, and the seconds for which a host may be silent."""

    attempts: int
    patience: float


@dataclass(frozen=True)
class Suspicion:
    """Processes that were moved off some hosts after failing near a step. It lasts until the run is past that step.

    Attributes:
        has_followed: they have failed on their new hosts too, so the fault is the job's.
    """

    hosts: list[str]
    processes: list[str]
    step: int
    has_followed: bool = False


@dataclass
class Memory:
    """The state that one decision passes to the next. A new watcher reads `suspicions` from disk and rebuilds the rest.

    Attributes:
        time: of the last observation.
        silence: by host, the seconds for which it was seen to be silent while another host answered.
        failures: by host, the failures since a run on it last wrote a checkpoint.
        broken: hosts with a fault that no job can have caused, such as a failed start or a cut link.
        checkpoints: by run id, the highest step that has had a checkpoint.
        tries: by run id, the number of tries since that checkpoint, and the time at which the last one ended.
        failed_steps: by run id, then by process name and host, the step near which it has failed since that checkpoint.
        suspicions: by run id.
        preventers: by run id, the hosts that have prevented the last try from moving it off them.
    """

    time: float = 0.0
    silence: dict[str, float] = field(default_factory=dict)
    failures: Counter[str] = field(default_factory=Counter)
    broken: set[str] = field(default_factory=set)
    checkpoints: dict[str, int] = field(default_factory=dict)
    tries: dict[str, tuple[int, float]] = field(default_factory=dict)
    failed_steps: dict[str, Mapping[tuple[str, str], int]] = field(default_factory=dict)
    suspicions: dict[str, Suspicion] = field(default_factory=dict)
    preventers: dict[str, frozenset[str]] = field(default_factory=dict)


@dataclass(frozen=True)
class Refill:
    """Reset the attempts of a run that has written a new checkpoint."""

    run: Run


@dataclass(frozen=True)
class GiveUp:
    """Count a host as dead for one run, or for all watched runs."""

    host: str
    reason: str
    run: Run | None = None


@dataclass(frozen=True)
class Restart:
    """End what is left of a run's attempt, and start the next one. A held run is only moved.

    Attributes:
        attempts: the number that the run has used once it has started.
        is_free: the run had not started, so this restart adds no attempt.
        targets: the hosts to place it on. Empty if it stays in its folders.
        dead: its hosts whose files cannot be read.
    """

    run: Run
    reason: str
    attempts: int
    is_free: bool = False
    targets: Sequence[str] = ()
    dead: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Wait:
    """Tell the user what a run waits for. `refused` are the hosts for which a new login would help."""

    run: Run
    note: str
    refused: Sequence[str] = ()


@dataclass(frozen=True)
class Abandon:
    """Leave a run to the user."""

    run: Run
    note: str


Action = Refill | GiveUp | Restart | Wait | Abandon
