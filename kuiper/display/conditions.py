"""Report the unexplained differences between the jobs of a study while it runs."""

from collections.abc import Sequence
from contextlib import suppress

from kuiper.analysis.fairness import Measured, condition_notes
from kuiper.cluster.runs.ledger import Job, config_of, find, project_of, study_of
from kuiper.cluster.runs.states import JobStatus, parse_events
from kuiper.cluster.runs.submits import selecting
from kuiper.display.once import Told
from kuiper.errors import KuiperError
from kuiper.results.notes import WARNING


class ConditionNotices:
    """Gives each kind of note once. It reads the runs of one seed, after their first step and after their last."""

    def __init__(self, jobs: Sequence[Job]) -> None:
        self._seed = jobs[0].cell.get("seed")
        self._runs: dict[str, Measured] = {}
        self._was_final: dict[str, bool] = {}
        followed = {job.run_id for job in jobs}
        with suppress(KuiperError):  # A baseline may have succeeded earlier.
            for job in () if jobs[0].smoke else find(selecting(jobs)[0] or study_of(jobs), project_of(jobs)):
                if job.run_id not in followed:
                    self._read(job, is_final=True)

    def new(self, jobs: Sequence[Job], statuses: Sequence[JobStatus], told: Told) -> list[str]:
        """Return the lines that were not given yet."""
        before = dict(self._was_final)
        for job, status in zip(jobs, statuses, strict=True):
            if (status.evaluation or {}).get("step") or any(process.step for process in status.processes[:1]):
                self._read(job, status.state.final)
        found = condition_notes(list(self._runs.values())) if self._was_final != before else []
        notes = [note for note in found if note.code not in told]
        told.update(key for note in notes for key in (note.code, note.topic))
        return [f"{'warning' if note.level == WARNING else 'note'}: {note}" for note in notes]

    def _read(self, job: Job, is_final: bool) -> None:
        is_compared = job.kind.has_settings and job.cell.get("seed") == self._seed
        if not is_compared or self._was_final.get(job.run_id) == is_final:
            return
        self._was_final[job.run_id], first = is_final, job.processes[0]
        with suppress(KuiperError):  # It has failed early, or its host cannot be reached.
            copy = job.paths.process(first.name).metrics
            data = copy.read_bytes() if is_final and copy.exists() else job.host(first).get(job.at(first).metrics)
            events = list(parse_events(data.decode(errors="replace")))
            self._runs[job.run_id] = Measured.of_record(job.run_dir, config_of(job), events)
