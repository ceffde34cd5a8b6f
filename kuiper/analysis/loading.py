"""Several jobs and studies as one comparison."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kuiper.analysis.labels import labels
from kuiper.analysis.runs import Run, with_shared_primary
from kuiper.analysis.study import Runs, compared, load_reusing, selection_notes
from kuiper.analysis.tuning import choose


def load_chosen(names: Sequence[str], include_degraded: bool = False, loaded: Sequence[Run] = ()) -> Runs:
    """Load jobs and studies to compare them; of several, each tuned study at the values chosen for its methods.

    Args:
        loaded: runs that need not be read again.
    """
    if len(names) == 1:
        return load_reusing(names, include_degraded, loaded)
    studies = [load_reusing([name], include_degraded, loaded) for name in names]
    parts = [choose(study)[0] for study in studies]
    tuned = {
        run.folder: keys
        for study, part in zip(studies, parts, strict=True)
        if (keys := study.tuned_keys)
        for run in part
    }
    runs = with_shared_primary([*{run.folder: run for part in parts for run in part}.values()])
    found = compared([
        replace(run, label=label, _included=include_degraded)
        for run, label in zip(runs, labels([run.config for run in runs]), strict=True)
    ], tuned=tuned)  # fmt: skip
    notes = dict.fromkeys(note for part in parts for note in selection_notes(part))
    found.tuned_per = {axis for part in parts for axis in part.tuned_per}
    return found.having(found, notes=list(notes))
