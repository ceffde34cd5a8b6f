"""The line of a study's summary about configurations with identical results."""

from collections.abc import Sequence
from pathlib import Path

from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.results.identical import identical_results


def identical_lines(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> list[str]:
    """Return indented lines on the settings, and on the seeds of a script, that have not changed the results."""
    newest = max(jobs, key=lambda job: job.created)
    study = studies.load(newest.paths.log_path / newest.series)
    if study is None or newest.smoke:
        return []
    cells = {job.run_id: job.cell for job in jobs if job.series == newest.series}
    cells |= {Path(run_dir).name: study.cells.get(cell, {}) for cell, run_dir in study.reused.items()}
    runs = [
        (cells.get(job.run_id, {}), status.evaluation if status.state is State.SUCCEEDED else None)
        for job, status in zip(jobs, statuses, strict=True)
    ]
    return [f"  {line}" for line in identical_results(runs)]
