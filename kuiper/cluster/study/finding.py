"""The result of the search for earlier runs of one job."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Any

from kuiper.cluster.runs.ledger import Job

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


SHOWN = 3


def own_files_first(names: Iterable[str]) -> list[str]:
    """Sort the user's files before kuiper's, so that an upgrade hides no edit in a shortened list."""
    return sorted(names, key=lambda name: (name.startswith("kuiper/"), name))


class Need(StrEnum):
    """The status of a job among the earlier runs. NEW and AGAIN mean that it has to run."""

    DONE = "done"
    PAUSED = "paused"
    RUNNING = "running"
    NEW = "new"
    AGAIN = "again"


@dataclass(frozen=True)
class Finding:
    """Result of the search for one job of a spec.

    Attributes:
        job: the run that is as good as a new one, or will be; or else the newest successful one of that name.
        keys: of its configuration that differ.
        files: of the code that it used that have changed since: name -> added, removed or changed.
        environment: what else has changed since (versions, processor), which does not make it run again.
        seconds: that the run took.
        inputs: data files that it read and that differ now: name -> how.
        superseded: a newer run has its name, for example one on data that has since been restored.
        degraded: the run lost nodes or their state, so it is never reused.
        missing: why the results of the run are neither here nor can be fetched; "" if they are here.
        wrong: a fault of its release or a loss of state may have made its scores wrong, so it is never reused.
        fault: the description of that fault.
        interrupted: a run of this job that has ended early and has a checkpoint: the newest one that can be continued,
            or else the job's newest run.
        obstacles: the settings and files that have changed since, so that it cannot be continued.
        doubt: why the run's own code may keep state outside its checkpoints, so that only `resume` continues it.
        new_scores: the job's configuration, if its patterns have yet to be applied to the lines of a script's run.
    """

    spec: Spec
    need: Need
    job: Job | None = None
    keys: list[str] = field(default_factory=list)
    files: dict[str, str] = field(default_factory=dict)
    environment: list[str] = field(default_factory=list)
    seconds: float | None = None
    inputs: dict[str, str] = field(default_factory=dict)
    superseded: bool = False
    degraded: bool = False
    missing: str = ""
    wrong: bool = False
    interrupted: Job | None = None
    obstacles: list[str] = field(default_factory=list)
    doubt: str = ""
    fault: str = ""
    new_scores: Mapping[str, Any] | None = field(default=None, repr=False)

    @property
    def resumable(self) -> Job | None:
        """The interrupted run, if continuing it gives the result of a new one."""
        return None if self.obstacles or self.doubt else self.interrupted

    @property
    def because(self) -> str:
        """Keys, files or versions that have changed, the first three of them."""
        if self.resumable:
            return "the earlier run was interrupted; it continues from its checkpoint"
        if self.interrupted and not self.obstacles:
            return f"the earlier run was interrupted; only `resume` continues it, because {self.doubt}"
        if self.new_scores:
            return "its lines are read again with the new script.scores"
        if self.degraded:
            return "the earlier run is degraded"
        if self.wrong:
            return f"the earlier run's scores may be wrong: {self.fault}"
        if self.missing:
            return f"the earlier run's results are not here: {self.missing}"
        files = {name: self.files[name] for name in own_files_first(self.files)}
        changed = [*self.keys, *(f"{name} ({how})" for name, how in (self.inputs | files).items())]
        more = [f"{len(changed) - SHOWN} more"] if len(changed) > SHOWN else []
        if self.need is Need.DONE and self.environment:
            return f"although now {', '.join(self.environment)}"
        return ", ".join([*changed[:SHOWN], *more])
