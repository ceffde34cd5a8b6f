"""recovery.json in a run directory: what a watcher has concluded about the run, for `status` and the next watcher."""

from dataclasses import asdict, dataclass, field, fields
from typing import Any

from kuiper.agent.protocol import Identity
from kuiper.cluster.files import read_json, write_json
from kuiper.cluster.runs.ledger import Job, is_alive

FILE = "recovery.json"


@dataclass(frozen=True)
class RecoveryRecord:
    """The content of recovery.json.

    Attributes:
        note: what recovery waits for, or why it has given up, and what the user can do.
        abandoned_at: the run's number of resumes when recovery gave it up.
        restarting_at: its number of resumes when recovery last began to stop it for a restart.
        refused: the fields of each `Address` at which the watcher cannot log in.
        suspicion: the fields of the run's `Suspicion`, if it has one.
        terminal: the `wait --recover` command that watches the run.
    """

    note: str = ""
    abandoned_at: int | None = None
    restarting_at: int | None = None
    refused: list[dict[str, Any]] = field(default_factory=list)
    suspicion: dict[str, Any] | None = None
    terminal: Identity | None = None

    @classmethod
    def of(cls, job: Job) -> RecoveryRecord:
        """Read the record of a run. It is empty if the file is missing or damaged."""
        stored = read_json(job.run_dir / FILE) or {}
        return cls(**{one.name: stored[one.name] for one in fields(cls) if one.name in stored})

    def save(self, job: Job) -> None:
        write_json(job.run_dir / FILE, asdict(self))


def has_recover(job: Job) -> bool:
    """Return True if the spec of a run asks for a background watcher."""
    return (read_json(job.paths.setup) or {}).get("spec", {}).get("recover") not in (None, False)


def is_restarting(job: Job) -> bool:
    """Return True if a recovery has begun to stop a run's attempt, and has not started the next one yet."""
    return RecoveryRecord.of(job).restarting_at == job.resumes


def is_watched(job: Job) -> bool:
    """Return True if a watcher is in charge of a run. One that was killed counts, because `wait` replaces it."""
    if job.paths.stopped.exists():
        return False
    record, watcher = RecoveryRecord.of(job), read_json(job.paths.watcher)
    if watcher and job.origin and not is_alive(watcher["process"]):  # In a moved project, only `resume` replaces it.
        watcher = None
    has_watcher = (watcher is not None and "ended" not in watcher) or is_alive(record.terminal)
    return has_watcher and record.abandoned_at != job.resumes


def note_on(job: Job) -> str:
    """Return what the recovery of a run waits for, or why it has given up; "" if neither applies now."""
    record = RecoveryRecord.of(job)
    return record.note if record.abandoned_at == job.resumes or is_watched(job) else ""
