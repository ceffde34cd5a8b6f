"""Several jobs and studies as one comparison."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from kuiper.analysis.labels import labels
from kuiper.analysis.runs import Run, with_shared_primary
from kuiper.analysis.study import (
    Runs,
    as_methods,
    compared,
    is_foreign_pickle,
    load_reusing,
    selection_notes,
    split_tables,
)
from kuiper.analysis.tuning import choose
from kuiper.results.display_names import METHOD


def load_chosen(
    names: Sequence[str],
    include_degraded: bool = False,
    loaded: Sequence[Run] = (),
    *,
    axes: Collection[str] = (),
) -> Runs:
    """Load jobs and studies to compare them; of several, each tuned study at the values chosen for its methods.

    Args:
        loaded: runs that need not be read again.
        axes: further columns of tables that tell their runs apart.
    """
    tables, others = split_tables(names)
    if len(names) == 1 and not tables:
        return load_reusing(names, include_degraded, loaded)
    studies = [load_reusing([name], include_degraded, loaded) for name in others]
    parts = [choose(study)[0] for study in studies]
    programs = {(run.program, is_foreign_pickle(run)) for part in parts for run in part}
    if tables or any(METHOD in part.axes for part in parts) or len(programs) > 1:
        return as_methods(dict(zip(others, parts, strict=True)), tables, axes)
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
