"""The loader of jobs, studies and files, for the commands and for `kuiper.load`."""

from __future__ import annotations

import warnings
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper.analysis.foreign import is_table
from kuiper.analysis.history import earlier_runs
from kuiper.analysis.labels import labels
from kuiper.analysis.notes import merged
from kuiper.analysis.runs import Run, load_runs, recorded_names, with_shared_primary
from kuiper.analysis.study import Runs, as_methods, compared, is_foreign_pickle, notes_on, selection_notes
from kuiper.analysis.tuning import at_chosen_values, choose
from kuiper.cluster.commands.locate import FileKey, as_name, is_spec_file
from kuiper.cluster.runs import ledger, studies
from kuiper.cluster.runs.fetch import update_copies, update_copies_in
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.submits import read_spec
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.study.search.state import state_of
from kuiper.errors import RecordError, UsageError
from kuiper.results.caveats import OLD_COPY, CaveatWarning
from kuiper.results.display_names import METHOD, DisplayNames
from kuiper.results.notes import WARNING


def load(*names_or_paths: str | Path, include_degraded: bool = False, axes: Collection[str] = ()) -> Runs:
    """Load the newest runs of jobs and studies, or what paths lead to.

    Args:
        names_or_paths: names or specs of jobs or studies, run ids, run directories, or files like training_perf, also
            of Oort and FedScale. With `methods`, or results of different programs, all runs get the axis `method`.
        include_degraded: let runs that lost nodes count in the means of tables. They are loaded and marked either way.
        axes: further columns of CSV files that tell their runs apart, as `report --rows` names them.

    Returns:
        Runs; those without an evaluation too, such as ones that failed. Of a study with a `search`, only the runs at
        the chosen values; of several studies, also of those with `tune`. Caveats are reported as a `CaveatWarning`.

    Raises:
        UnknownJob: a name is of no job.
        RecordError: a path leads to no run, the record of one is damaged, or a search has no result yet.
    """
    runs = load_chosen(names_or_paths, include_degraded, axes=axes)
    for note in notes_on(runs):
        if note.level == WARNING:
            warnings.warn(note, CaveatWarning, stacklevel=2)
    return runs


def load_chosen(
    names: Sequence[str | Path],
    include_degraded: bool = False,
    loaded: Sequence[Run] = (),
    *,
    axes: Collection[str] = (),
) -> Runs:
    """Load runs as `load` does, without warnings. Those that are `loaded` are not read again, and keep their metric."""
    if not names:
        raise UsageError("there is nothing to load", "name a job, a study or a run directory")
    for name in names:
        if not isinstance(name, str | Path):
            raise UsageError(f"{name!r} is no name or path", "give names one by one: load('first', 'second')")
    paths = {name: Path(name).expanduser() for name in names}
    tables = [*dict.fromkeys(path.resolve() for path in paths.values() if is_table(path))]
    others = [name for name, path in paths.items() if not is_table(path)]
    at_hand = {run.folder: run for run in loaded}
    parts = [load_one(name, include_degraded, at_hand) for name in others]
    if len(parts) == 1 and not tables:
        return parts[0]
    parts = [choose(part)[0] for part in parts]
    programs = {(run.program, is_foreign_pickle(run)) for part in parts for run in part}
    if tables or any(METHOD in part.axes for part in parts) or len(programs) > 1:
        return as_methods(dict(zip(others, parts, strict=True)), tables, axes)
    tuned = {run.folder: [*part.tuning.plan.space] for part in parts if part.tuning for run in part}
    runs = with_shared_primary([*{run.folder: run for part in parts for run in part}.values()])
    found = compared([
        replace(run, label=label, _included=include_degraded)
        for run, label in zip(runs, labels([run.config for run in runs]), strict=True)
    ], tuned=tuned)  # fmt: skip
    found.tuned_per = {axis for part in parts for axis in part.tuned_per}
    return found.having(found, notes=merged(note for part in parts for note in selection_notes(part)))


def load_one(word: str | Path, include_degraded: bool, at_hand: Mapping[Path, Run]) -> Runs:
    """Load a run directory or a pickle, or the newest runs of a name with their states as their hosts tell them."""
    path = Path(word).expanduser()
    is_spec = is_spec_file(str(word))
    if not is_spec and (path.is_file() or (path / "config.yaml").is_file()):
        path = path.resolve()
        old = update_copies_in([path])
        if path in at_hand:
            return compared([at_hand[path]])
        return compared(load_runs([path], without_evaluation=True, include_degraded=include_degraded, old_copies=old))

    key = as_name(str(word)) if is_spec else word
    name = ledger.name_of(str(key))
    jobs = ledger.find(name)
    statuses, study = observe(jobs), _study(name, jobs)
    search = state_of(name, jobs, statuses)
    seen = search.results() if search else [*zip(jobs, statuses, strict=True)]
    runs = {folder: run for folder, run in at_hand.items() if run.is_primary or not study.get("tune")}
    old = update_copies(
        [
            (job, status)
            for job, status in seen
            if job.run_dir not in at_hand or OLD_COPY in at_hand[job.run_dir].caveats
        ]
    )
    for job, status in seen:
        if status.evaluation and not (path := job.paths.process(job.processes[0].name).training_perf).exists():
            raise RecordError(old.get(job.run_dir, f"{path} is missing"), f"see `kuiper status {name}`")
    if states := {job.run_dir: status.state.value for job, status in seen if job.run_dir not in runs}:
        read = load_runs([*states], states, without_evaluation=True, include_degraded=include_degraded, old_copies=old)
        runs |= {run.folder: run for run in read}

    # The study's labels also hold for the runs that it reuses from other jobs. A file gives its current ones.
    log_paths = dict.fromkeys(job.paths.log_path for job in jobs)
    names = next(filter(None, (recorded_names(log_path / name) for log_path in log_paths)), None)
    if isinstance(key, FileKey):
        names = DisplayNames(read_spec(key.file, key="labels").labels)
    own = []
    for job, _ in seen:
        run = runs[job.run_dir]
        if name in (job.job_name, job.series) and not search:
            run = replace(run, _earlier=earlier_runs(job, run.config))
        own.append(replace(run, display_names=names) if names else run)
    return at_chosen_values(compared(own, study), search) if search else compared(own, study)


def _study(name: str, jobs: Sequence[Job]) -> dict[str, Any]:
    """Return the record of a study with these jobs, some or all of which may have run under other names; else {}."""
    own = [job.paths.log_path for job in jobs if job.series == name]
    folders = own[:1] or [*(job.paths.log_path for job in jobs[:1]), *ledger.log_paths()]
    return next(filter(None, (studies.read(folder / name) for folder in folders)), {})
