"""The outcome of a tuned study in a terminal."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import Job, study_of
from kuiper.cluster.runs.submits import selecting
from kuiper.errors import KuiperError


def tuned_summary(jobs: Sequence[Job]) -> list[str]:
    """Return the results of a study with `tune` at its chosen values; [] for another study."""
    name = selecting(jobs)[0] or study_of(jobs)
    return result_lines(name, jobs) if studies.read(jobs[0].paths.log_path / name).get("tune") else []


def result_lines(name: str, jobs: Sequence[Job]) -> list[str]:
    """Return the chosen values of each method with their results; [] if the results cannot be read."""
    from kuiper.analysis.chosen import tuned_lines
    from kuiper.analysis.loading import load_chosen

    with suppress(KuiperError):  # No value has a complete seed, or results are not on this machine.
        runs = load_chosen([name])
        if {run.folder for run in runs} & {job.run_dir for job in jobs}:  # not another project's
            return [f"  {line}" for line in tuned_lines(runs)]
    return []
