"""The loader of jobs, studies and files, for the commands and for `kuiper.load`."""

import warnings
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path

from kuiper.analysis.foreign import is_table
from kuiper.analysis.history import earlier_runs
from kuiper.analysis.labels import labels
from kuiper.analysis.notes import merged
from kuiper.analysis.runs import load_runs, recorded_names, with_shared_primary
from kuiper.analysis.study import Runs, as_methods, compared, is_foreign_pickle, notes_on, selection_notes
from kuiper.analysis.study_parts import names_any, selected, split_name
from kuiper.analysis.tuning import at_chosen_values, choose
from kuiper.cluster.commands.locate import FileKey, as_name, is_spec_file
from kuiper.cluster.prepare.edits import unsubmitted_files
from kuiper.cluster.runs import ledger, studies
from kuiper.cluster.runs.fetch import update_copies
from kuiper.cluster.runs.project import spec_file_of
from kuiper.cluster.runs.submits import omitted_notes, read_spec
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.study.search.state import state_of, study_folders
from kuiper.errors import RecordError, UsageError
from kuiper.results.caveats import CaveatWarning
from kuiper.results.display_names import METHOD, DisplayNames
from kuiper.results.notes import WARNING, Note, first_few


def load(
    *names_or_paths: str | Path, include_degraded: bool = False, axes: Collection[str] = (), values: Sequence[str] = ()
) -> Runs:
    """Load the newest runs of jobs and studies, or what paths lead to.

    Args:
        names_or_paths: names or specs of jobs or studies, run ids, run directories, or files like training_perf, also
            of Oort and FedScale. With `methods`, or results of different programs, all runs get the axis `method`.
            `STUDY/method=FedAvg` and `STUDY/method=[A,B],seed=1` are parts of a study.
        include_degraded: let runs that lost nodes count in the means of tables. They are loaded and marked either way.
        axes: further columns of CSV files that tell their runs apart, as `report --rows` names them.
        values: the columns of CSV files to read, as `report --value` names them.

    Returns:
        Runs; those without an evaluation too, such as ones that failed. Of a study with a `search`, only the runs at
        the chosen values; of several studies, also of those with `tune`. Caveats are reported as a `CaveatWarning`.

    Raises:
        UnknownJob: a name is of no job.
        RecordError: a path leads to no run, the record of one is damaged, or a search has no result yet.
    """
    runs = load_chosen(names_or_paths, include_degraded, axes=axes, values=values)
    for note in notes_on(runs):
        if note.level == WARNING:
            warnings.warn(str(note), CaveatWarning, stacklevel=2)
    return runs


def load_chosen(
    names: Sequence[str | Path],
    include_degraded: bool = False,
    *,
    axes: Collection[str] = (),
    values: Sequence[str] = (),
) -> Runs:
    """Load runs as `load` does, without warnings."""
    if not names:
        raise UsageError("there is nothing to load", "name a job, a study or a run directory")
    for name in names:
        if not isinstance(name, str | Path):
            raise UsageError(f"{name!r} is no name or path", "give names one by one: load('first', 'second')")
    paths = {name: Path(name).expanduser() for name in names}
    tables = [*dict.fromkeys(path.resolve() for path in paths.values() if is_table(path))]
    others = [name for name, path in paths.items() if not is_table(path)]
    parts = [load_one(name, include_degraded) for name in others]
    if len(parts) == 1 and not tables:
        return parts[0]
    parts = [choose(part)[0] for part in parts]
    programs = {(run.program, is_foreign_pickle(run)) for part in parts for run in part}
    if tables or any(METHOD in part.axes for part in parts) or len(programs) > 1:
        return as_methods(dict(zip(others, parts, strict=True)), tables, axes, values)
    tuned = {run.folder: [*part.tuning.plan.space] for part in parts if part.tuning for run in part}
    runs = with_shared_primary([*{run.folder: run for part in parts for run in part}.values()])
    found = compared([
        replace(run, label=label, _included=include_degraded)
        for run, label in zip(runs, labels([run.config for run in runs]), strict=True)
    ], tuned=tuned)  # fmt: skip
    found.tuned_per = {axis for part in parts for axis in part.tuned_per}
    return found.having(found, notes=merged(note for part in parts for note in selection_notes(part)))


def load_one(word: str | Path, include_degraded: bool) -> Runs:
    """Load a run directory or a pickle, or the newest runs of a name with their states as their hosts tell them."""
    path = Path(word).expanduser()
    is_spec = is_spec_file(str(word))
    if not is_spec and (path.is_file() or (path / "config.yaml").is_file()):
        return compared(load_runs([path.resolve()], without_evaluation=True, include_degraded=include_degraded))

    key, wanted = split_name(as_name(str(word)) if is_spec else word)
    name = ledger.name_of(str(key))
    jobs = ledger.find(name)
    statuses = observe(jobs)
    search = state_of(name, jobs, statuses)
    if search and names_any(wanted, search.record.axes, search.plan.space):  # These need not be the chosen values.
        search = None
    seen = search.results() if search else [*zip(jobs, statuses, strict=True)]
    old = update_copies(seen)
    for job, status in seen:
        if status.evaluation and not (path := job.paths.process(job.processes[0].name).training_perf).exists():
            raise RecordError(old.get(job.run_dir, f"{path} is missing"), f"see `kuiper status {name}`")
    states = {job.run_dir: status.state.value for job, status in seen}
    runs = load_runs([*states], states, without_evaluation=True, include_degraded=include_degraded, old_copies=old)
    own = {job.run_dir: job for job in jobs if name in (job.job_name, job.series) and not search}
    runs = [
        replace(run, _earlier=earlier_runs(own[run.folder], run.config)) if run.folder in own else run for run in runs
    ]

    # The study's labels also hold for the runs that it reuses from other jobs.
    log_paths = dict.fromkeys(job.paths.log_path for job in jobs)
    names = next(filter(None, (recorded_names(log_path / name) for log_path in log_paths)), None)
    notes = omitted_notes(name, jobs)
    if isinstance(key, FileKey):  # A file gives its current labels.
        spec = read_spec(key.file, key="labels")
        names = DisplayNames(spec.labels)
        notes += _edit_notes(key.file, spec.job_name, jobs)
    if names:
        runs = [replace(run, display_names=names) for run in runs]
    study = compared(runs, next(filter(None, map(studies.read, study_folders(name, jobs))), {}))
    study = study.having(study, study.gaps, notes)
    study = at_chosen_values(study, search) if search else study
    return selected(study, wanted) if wanted else study


def _edit_notes(file: Path, name: str, jobs: Sequence[ledger.Job]) -> list[Note]:
    """Return a note if the settings of a spec have been edited since it was last submitted."""
    own = sorted((job for job in jobs if spec_file_of(job.paths) == file.resolve()), key=lambda job: job.created)
    edited = unsubmitted_files(name, own[-1], with_labels=False) if own else []
    fact = "The spec has changed since it was submitted:"
    return [Note("code changed", fact, advice=f"{first_few(edited)}.")] if edited else []
