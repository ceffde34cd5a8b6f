"""An index of the runs of a project, for the jobs of one submit."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

from kuiper.cluster.prepare.compose import spec_hash
from kuiper.cluster.restart.stored_spec import hash_as_submitted
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.phase import Phase
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.errors import KuiperError
from kuiper.identity.configuration import configuration_key
from kuiper.results.corrections import Fault, StoredRun, faults_of
from kuiper.results.early_end import is_paused

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


@dataclass(frozen=True)
class WantedJob:
    """A job of the submit, with its resolved configuration."""

    spec: Spec
    config: Mapping[str, Any]

    @property
    def name(self) -> str:
        return self.spec.job_name

    @cached_property
    def hash(self) -> str:
        return spec_hash(self.spec, self.config)


class RunIndex:
    """The runs of a project and their status, by hash and by name.

    Args:
        any_name: also read the configurations of runs with other names. That is slow, and rarely finds more.
        partial: count the runs that a search has paused as results.

    Attributes:
        hosts: those of the wanted jobs.
    """

    def __init__(self, wanted: Sequence[WantedJob], any_name: bool, partial: bool) -> None:
        spec, names = wanted[0].spec, {job.name for job in wanted}
        self.hosts = {process["host"] for job in wanted for process in job.config["processes"]}
        runs = ledger.jobs(project=Project.of_spec(spec))
        self._runs = [run for run in runs if run.smoke == spec.smoke_test and not run.found]
        self._statuses = dict(zip((run.run_id for run in self._runs), watch.observe(self._runs), strict=True))
        self._newest = {run.job_name: run for run in self._runs}
        self._busy = {run.job_name for run in self._runs if self.status(run).phase.is_active}
        self._faults: dict[str, list[Fault]] = {}

        self._succeeded = [run for run in self._runs if self.status(run).state is State.SUCCEEDED]
        self._last_success = {run.job_name: run for run in self._succeeded}
        own = [run for run in self._runs if run.job_name in names and self.is_newest(run)]
        self._paused = {run.run_id: run for run in own if partial and _is_partial(run, self.status(run), self.hosts)}
        self._index_by_hash(wanted, names, any_name)

    def _index_by_hash(self, wanted: Sequence[WantedJob], names: set[str], any_name: bool) -> None:
        paused = self._paused.values()
        active = [run for run in self._runs if not self.status(run).state.final]
        likely = [run for run in self._succeeded if any_name or run.job_name in names or run.origin or run.branch]
        hashes = hashes_today([*likely, *paused, *(run for run in active if run.job_name in names)], wanted)
        self._running = {hashes.get(run.run_id, run.spec_hash): run for run in active}
        self._results: dict[str, list[Job]] = {}
        for run in reversed([*paused, *self._succeeded]):
            self._results.setdefault(hashes.get(run.run_id, run.spec_hash), []).append(run)

    def status(self, run: Job) -> JobStatus:
        return self._statuses[run.run_id]

    def faults(self, run: Job) -> list[Fault]:
        """Return the faults of its release that may have changed a run's results."""
        if run.run_id not in self._faults:
            self._faults[run.run_id] = faults_of(StoredRun(run.run_dir))
        return self._faults[run.run_id]

    def is_newest(self, run: Job) -> bool:
        """Return True if no later run has the same name."""
        return self._newest[run.job_name] is run

    def is_paused(self, run: Job) -> bool:
        return run.run_id in self._paused

    def results(self, job: WantedJob) -> list[Job]:
        """Return the successful runs with a job's configuration, the newest first, and then a paused one."""
        return self._results.get(job.hash, [])

    def failed(self, job: WantedJob) -> Job | None:
        """Return the newest run with a job's name, if it has the job's configuration and has failed."""
        run = self._newest.get(job.name)
        is_over = run and self.status(run).state is State.FAILED and job.name not in self._busy
        return run if run and is_over and run.spec_hash == job.hash else None

    def running(self, job: WantedJob) -> Job | None:
        """Return an active run with a job's configuration."""
        return self._running.get(job.hash)

    def last_success(self, job: WantedJob) -> Job | None:
        """Return the newest successful run with a job's name, whatever its configuration."""
        return self._last_success.get(job.name)

    def interrupted(self, jobs: Sequence[WantedJob]) -> list[watch.Seen]:
        """Return the runs of some jobs that have ended early and may continue, the newest first."""
        by_name = {job.name: job for job in jobs}
        named = [run for run in reversed(self._runs) if run.job_name in by_name and _is_interrupted(self.status(run))]
        runs = [run for run in named if self.is_newest(run) or self._may_return(run, by_name[run.job_name])]
        seen = zip(runs, watch.observe(runs, detailed=True), strict=True)
        return [(run, status) for run, status in seen if _may_continue(status)]

    def _may_return(self, run: Job, job: WantedJob) -> bool:
        """Return True if an older run of a study may be continued. A mistaken submit after it then loses no work."""
        return bool(run.series) and run.job_name not in self._busy and run.spec_hash == job.hash


def hashes_today(runs: Sequence[Job], jobs: Sequence[WantedJob]) -> dict[str, str]:
    """Match runs that have a job's configuration and seed under another hash; return the job's hash by run id."""
    hashes = {job.hash for job in jobs}
    wanted = {(configuration_key(job.config, resolved=True), job.config["conf"]["seed"]): job for job in jobs}
    found = {}
    for run in (run for run in runs if run.spec_hash not in hashes):
        with suppress(KuiperError, KeyError, TypeError):  # it has other settings, or its config.yaml is damaged
            stored = config_of(run)
            job = wanted[configuration_key(stored, resolved=True), stored["conf"]["seed"]]
            if hash_as_submitted(run, stored, job.spec, job.config) == run.spec_hash:  # the same setup and requirements
                found[run.run_id] = job.hash
    return found


def _is_interrupted(status: JobStatus) -> bool:
    """Return True if a run has ended before its last step, and only a user's command would continue it."""
    return (status.phase is Phase.DEFUNCT or not status.phase.is_active) and status.state is not State.SUCCEEDED


def _may_continue(status: JobStatus) -> bool:
    first = status.processes[0]
    return bool(first.checkpoint or first.script_round) and not is_paused(status.early_end)


def _is_partial(job: Job, status: JobStatus, hosts: set[str]) -> bool:
    """Tell if a search keeps an unfinished run: it has paused before or diverged, on hosts that are still in use."""
    interrupted = job.resumes > 0 and not watch.has_failed(job, status)
    kept = is_paused(status.early_end) or status.diverged is not None or interrupted
    in_use = all(process.host in hosts for process in job.processes)
    return kept and in_use and status.over and status.state is not State.SUCCEEDED
