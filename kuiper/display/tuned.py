"""The outcome of a tuned study in a terminal."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import Job, study_of
from kuiper.cluster.runs.submits import selecting
from kuiper.errors import KuiperError


def tuned_summary(jobs: Sequence[Job]) -> list[str]:
    """Return the results of a tuned study at its chosen values; [] for another study."""
    name = selecting(jobs)[0] or study_of(jobs)
    if not studies.read(jobs[0].paths.log_path / name).get("tune"):
        return []
    from kuiper.analysis.chosen import tuned_lines
    from kuiper.analysis.study import load_reusing

    with suppress(KuiperError):  # No value has a complete seed, or results are not on this machine.
        runs = load_reusing([name], False, ())
        if runs.tune and {run.folder for run in runs} & {job.run_dir for job in jobs}:
            return [f"  {line}" for line in tuned_lines(runs)]
    return []
