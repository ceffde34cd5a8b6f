"""Runs of a study, or of any jobs, as one sequence with axes, and as pandas DataFrames."""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, overload

from kuiper._base.score import Score
from kuiper._base.score.names import NODES_EACH
from kuiper.analysis.cells import SEED, cells, without_seed
from kuiper.analysis.choice_names import with_choices
from kuiper.analysis.clocks import phase_times, time_marks
from kuiper.analysis.curves import one_score_remedy
from kuiper.analysis.foreign import pickle_runs, table_runs
from kuiper.analysis.groups import by_configuration, distinctions, length_axes, without_longer_continuations
from kuiper.analysis.inputs import input_axes
from kuiper.analysis.joining import Source, column_names, foreign_source, join, placed_runs
from kuiper.analysis.labels import ENGINE, differing_keys, label_on, show
from kuiper.analysis.mismatches import foreign_notes
from kuiper.analysis.notes import collect, merged, narrowed
from kuiper.analysis.own_conditions import own_condition_notes
from kuiper.analysis.runs import Run, read_json, with_shared_primary
from kuiper.errors import UsageError
from kuiper.files.score_columns import COMMON
from kuiper.record.metrics import read_metrics
from kuiper.results.caveats import counted_labels
from kuiper.results.display_names import ABSENT, FLAGS, METHOD, DisplayNames
from kuiper.results.notes import NUMBERS, Note, as_note
from kuiper.results.variables import ordinals_of

if TYPE_CHECKING:
    import pandas
    from torch import nn

    from kuiper.cluster.study.search.tuning import Goal, Tuning

Cell = Mapping[str, str]
"""axis -> short value."""
_NOT_SCORES = {"round", "clock", "train_clock", "wall", "phases", "bytes_in", "bytes_out", NODES_EACH}


class Untuned(dict[str, str]):
    """A cell without a run because no value could be chosen for its method."""


class Runs(Sequence[Run]):
    """Runs that are compared, and the axes along which they differ.

    Args:
        runs: in the order of the axes' values.
        cells: value on every axis, of each run.
        tune: {over, by, worst_over} of the study; None without one.
        gaps: cells of the study that have no run.
        notes: sentences that every table of these runs must have.

    Attributes:
        axes: axis -> its values, in order; `seed` among them where seeds differ.
        skipped: the cells of the study that are beyond their aggregator's bound.
        has_merged_cells: True if the study ran its cells with zero attackers once for all attacks.
    """

    def __init__(
        self,
        runs: Sequence[Run],
        cells: Sequence[Cell],
        tune: Mapping[str, Any] | None = None,
        gaps: Sequence[Cell] = (),
        notes: Sequence[Note] = (),
        axes: Mapping[str, Sequence[str]] | None = None,
    ) -> None:
        self._runs, self._cells = tuple(runs), {run.key: cell for run, cell in zip(runs, cells, strict=True)}
        self.tune, self.gaps = tune, tuple(gaps)
        # `collect` derives the notes that name runs again, from the runs that are shown.
        self._given_notes = tuple(note for note in notes if not note.runs)
        self.study_name = "all runs"
        self.tuning: Tuning | None = None
        self.goal: Goal | None = None
        self.tuned_per: Collection[str] = ()  # the axes whose values each have chosen values of their own
        self.chosen_axes: Collection[str] = ()  # the axes whose values were chosen by tuning or by `engine: auto`
        self.skipped, self.has_merged_cells = list[Cell](), False
        present: dict[str, dict[str, None]] = {name: {} for name in axes or ()}
        for cell in (*cells, *gaps):
            for name, value in cell.items():
                present.setdefault(name, {})[value] = None
        self._order = {name: list((axes or {}).get(name) or values) for name, values in present.items()}
        self.axes: dict[str, list[str]] = {
            name: sorted(values, key=partial(self.position, name)) for name, values in present.items() if values
        }

    @overload
    def __getitem__(self, index: int) -> Run: ...
    @overload
    def __getitem__(self, index: slice) -> Runs: ...
    def __getitem__(self, index: int | slice) -> Run | Runs:
        return self._runs[index] if isinstance(index, int) else self.having(self._runs[index])

    def __len__(self) -> int:
        return len(self._runs)

    def __iter__(self) -> Iterator[Run]:
        return iter(self._runs)

    def __repr__(self) -> str:
        axes = ", ".join(f"{name}: {' '.join(values)}" for name, values in self.axes.items())
        degraded = f", {count} degraded" if (count := sum(bool(run.degraded) for run in self)) else ""
        caveats = "".join(f", {label}" for label in counted_labels((run.caveats for run in self), len(self)))
        return f"<{len(self)} run{'' if len(self) == 1 else 's'}{degraded}{caveats}{'; ' if axes else ''}{axes}>"

    @property
    def notes(self) -> tuple[Note, ...]:
        """Sentences that qualify the scores, times or bytes of these runs."""
        return tuple(notes_on(self))

    @property
    def score(self) -> Score:
        """The leading score of all runs.

        Raises:
            UsageError: they have different ones, which do not compare.
        """
        found = {run.score: run for run in self if run.evaluations}
        if len(found) > 1:
            names = " and ".join(f"{score.label} ({run.label})" for score, run in found.items())
            raise UsageError(f"the runs have different leading scores: {names}", one_score_remedy(found.values()))
        return next(iter(found), self[0].score)

    @property
    def display_names(self) -> DisplayNames:
        """The `labels` of the runs' specs, of which the earlier run's decide, and choices with their parameters."""
        labels = {key: text for run in reversed(self) for key, text in run.display_names.labels.items()}
        return with_choices(DisplayNames(labels), ((self.cell(run), run.config["conf"]) for run in self))

    def cell(self, run: Run) -> Cell:
        """Return the run's value on every axis."""
        return self._cells[run.key]

    def axis(self, run: Run, name: str) -> str:
        """Return the run's value on an axis.

        Raises:
            UsageError: there is no such axis.
        """
        self.check_axis(name)
        return self.cell(run).get(name, "")

    def position(self, axis: str, value: str) -> int:
        """Return the index of a value in the study's grid; -1 if it has none, like the attack of zero attackers."""
        return self._order[axis].index(value) if value in self._order[axis] else -1

    def in_grid_of(self, whole: Runs) -> Runs:
        """Take over the grid and the goal of the runs from which these were selected, and return self."""
        self.skipped, self.has_merged_cells, self._order = whole.skipped, whole.has_merged_cells, whole._order
        self.goal, self.study_name = whole.goal, whole.study_name
        return self

    def check_axis(self, name: str) -> None:
        """Raise UsageError if no axis has that name."""
        if name not in self.axes:
            known = f"one of {', '.join(self.axes)}" if self.axes else "none: these runs have equal settings"
            raise UsageError(f"{name!r} is no axis of these runs", f"the axes: {known}")

    def where(self, values: Mapping[str, str | float | Sequence[str | float]]) -> Runs:
        """Return the runs that have one of the given values on each of the given axes.

        Raises:
            UsageError: there is no such axis, or none of its values is there.
        """
        listed = {name: [each] if isinstance(each, str | int | float | None) else each for name, each in values.items()}
        wanted = {name: [label_on(self.axes.get(name, ()), one) for one in some] for name, some in listed.items()}
        notes = []
        for name, some in wanted.items():
            self.check_axis(name)
            if not set(some) & set(self.axes[name]):
                raise UsageError(f"no run has {name} {' or '.join(some)}", f"there are {', '.join(self.axes[name])}")
            if unknown := [one for one in some if one not in self.axes[name]]:
                notes.append(f"No run has {name} {' or '.join(unknown)}.")

        def fits(cell: Cell) -> bool:
            return all(cell.get(name) in some for name, some in wanted.items())

        runs = [run for run in self if fits(self.cell(run))]
        kept, every = self.having(runs, [gap for gap in self.gaps if fits(gap)]), [*self._cells.values(), *self.gaps]
        kept._given_notes = (*narrowed(self._given_notes, [*filter(fits, every)], every), *map(as_note, notes))
        kept.skipped = [*filter(fits, self.skipped)]
        return kept

    def having(self, runs: Sequence[Run], gaps: Sequence[Cell] = (), notes: Sequence[Note] = ()) -> Runs:
        """Return some of these runs with their cells, the tuning and the notes; `notes` are added."""
        some = Runs(runs, [self.cell(run) for run in runs], self.tune, gaps, [*self._given_notes, *notes], self.axes)
        some.tuned_per, some.chosen_axes = self.tuned_per, self.chosen_axes
        return some.in_grid_of(self)

    def is_bound(self, axis: str, others: Collection[str]) -> bool:
        """Return True if runs that are equal on the other axes are equal on this one too."""
        found: dict[tuple[str, ...], str] = {}
        return all(
            found.setdefault(tuple(cell.get(each, "") for each in others), cell.get(axis, "")) == cell.get(axis, "")
            for cell in (*self._cells.values(), *self.gaps)
        )

    def has_lone_value(self, axis: str, others: Collection[str]) -> bool:
        """Return True if some value of this axis occurs with only one combination of the other axes."""
        found = {tuple(cell.get(each, "") for each in (axis, *others)) for cell in (*self._cells.values(), *self.gaps)}
        return 1 in Counter(values[0] for values in found).values()

    def without_chosen(self, keep: Collection[str | None] = ()) -> Runs:
        """Return these runs without the `chosen_axes`, unless they are in `keep` or tell configurations apart."""
        chosen = [axis for axis in self.chosen_axes if axis not in keep]
        others = [axis for axis in self.axes if axis not in (SEED, *chosen)]
        if not (hidden := [axis for axis in chosen if self.is_bound(axis, others)]):
            return self
        left = [{axis: value for axis, value in self.cell(run).items() if axis not in hidden} for run in self]
        found = Runs(self, left, self.tune, self.gaps, self._given_notes, self.axes)
        found.tuned_per, found.chosen_axes = self.tuned_per, set(self.chosen_axes) - set(hidden)
        return found.in_grid_of(self)

    def model(self, allow: Sequence[str] = ()) -> nn.Module:
        """Build the trained model of the only run, see `Run.model`.

        Raises:
            UsageError: there are several runs.
            RecordError: the run has saved none.
        """
        if len(self) != 1:
            raise UsageError(f"these are {len(self)} runs, each with a model of its own", "take one: runs[0].model()")
        return self[0].model(allow)

    def preprocessing(self) -> Any:
        """Return the preprocessing of the only run, see `Run.preprocessing`."""
        if len(self) != 1:
            raise UsageError(f"these are {len(self)} runs, each with its own", "take one: runs[0].preprocessing()")
        return self[0].preprocessing()

    def rows(self) -> list[dict[str, Any]]:
        """Return `summary` as dicts, without pandas."""
        rows = [self._axes_of(run, _summary(run)) for run in self]
        for run, row in zip(self, rows, strict=True):
            for name, value in run.step_numbers.items():
                row.setdefault(name, value)  # An axis such as `train_step`, or a score, keeps its column.
        return rows

    def summary(self) -> pandas.DataFrame:
        """Return a row for each run.

        Columns: one for each axis, job_name, run_id, run_dir, state, diverged (the step, None where it did not),
        degraded (True or False), early_end (its cause, or None), caveats (their labels, as one text), steps;
        of the last evaluation every score by its name (top_1, loss, validation_top_1,
        ...), clock, wall (seconds) and bytes; training_loss of the last step;
        best_<leading score>, before it diverged. An axis with the name of
        another column, such as `loss`, is called `job_conf.loss`. The last columns are train_clock (None if it is not
        on record), disturbed ("stalled" or "moved" if the times include that), and each train_NAME of the last step.
        """
        return _frame(self.rows())

    def evaluations(self) -> pandas.DataFrame:
        """Return a row for each evaluation: the axes, run_id, step, clock, wall, bytes, epoch, and scores by name.

        An epoch is a pass of all nodes together over the training set; None where rounds are counted. The last
        columns are train_clock and disturbed, as in `summary`.
        """
        columns: dict[str, list[Any]] = {}
        before = 0
        for run in (run for run in self if run.evaluations):
            count = len(run.evaluations)
            own = self._axes_of(run, _evaluations(run))
            for name in columns | own:
                values = own.get(name, math.nan)
                if name not in columns:
                    columns[name] = [math.nan] * before
                columns[name] += values if isinstance(values, list) else [values] * count
            before += count
        return _frame(columns)

    def clients(self) -> pandas.DataFrame:
        """Return a row for each scored client or peer of each finished run: the axes, run_id, client, and its metrics.

        The values are those of the last evaluation, for the client's own model on its own test samples.
        """
        rows = []
        for run in self:
            for client, scores in scores_by_client(run).items():
                rows.append(
                    self._axes_of(run, {"run_id": run.config["job"].get("run_id", ""), "client": client, **scores})
                )
        return _frame(rows)

    def steps(self) -> pandas.DataFrame:
        """Return a row for each step on record: the axes, run_id, and the numbers of its line in metrics.jsonl."""
        return _frame([self._axes_of(run, row) for run in self for row in _steps(run)])

    def _axes_of(self, run: Run, row: dict[str, Any]) -> dict[str, Any]:
        return {f"job_conf.{name}" if name in row else name: self.cell(run).get(name) for name in self.axes} | row


def notes_on(runs: Runs, shown: Set[str] = NUMBERS) -> list[Note]:
    """Return the notes for an output that shows these quantities of a comparison."""
    own = [*{run.folder: run for run in runs if not run.is_foreign}.values()]  # Studies may share runs.
    on_methods = own_condition_notes(own, runs.cell, runs.display_names) if METHOD in runs.axes else []
    return [*collect(own, shown, [*map(runs.cell, own)], runs._given_notes), *on_methods, *foreign_notes(runs)]


def selection_notes(runs: Runs) -> tuple[Note, ...]:
    """Return the notes on how some runs were selected. That on how tuned values were chosen comes first."""
    return runs._given_notes


def is_foreign_pickle(run: Run) -> bool:
    """Return True for a run that was loaded from a pickle of Oort or FedScale."""
    return run.folder.is_file() and "num_workers" not in run.config["conf"] and not run.prints_scores


def as_methods(
    parts: Mapping[str | Path, Runs], tables: Sequence[Path], axes: Collection[str], values: Sequence[str]
) -> Runs:
    """Return the runs of jobs, studies, pickles and tables on shared axes, of which the first is `method`."""
    pickles = {run.folder: run for part in parts.values() for run in part if is_foreign_pickle(run)}
    sources = [
        Source(_source_name(name, part), part, [*map(part.cell, part), *part.gaps], part.display_names)
        for name, part in parts.items()
        if part[0].folder not in pickles
    ]
    own_metrics = {run.score.name for part in parts.values() for run in part}.difference(COMMON)
    sources += map(foreign_source, table_runs(tables, column_names(sources, axes), [*values, *sorted(own_metrics)]))
    sources += [foreign_source([run]) for run in pickle_runs([*pickles.values()])]
    sources, notes = join(sources)
    placed = placed_runs(sources)
    runs = with_shared_primary([run for run, _ in placed])
    found = [cell for _, cell in placed]
    gaps = [gap for source in sources for gap in source.cells[len(source.runs) :] if gap not in found]
    order = dict.fromkeys([METHOD, *(axis for cell in found for axis in cell if axis != SEED), SEED], ())
    given = merged(note for part in parts.values() for note in selection_notes(part))
    made = Runs(runs, found, None, gaps, [*given, *notes], order)
    made.tuned_per = {axis for part in parts.values() for axis in part.tuned_per}
    return made


def _source_name(name: str | Path, runs: Runs) -> str:
    """Return the name of a study or job that was given by its name, run id or path."""
    return str(name) if len(runs) > 1 else runs[0].name.partition("/")[0]


def compared(
    runs: Sequence[Run],
    study: Mapping[str, Any] = MappingProxyType({}),
    tuned: Mapping[Path, Collection[str]] = MappingProxyType({}),
) -> Runs:
    """Return runs with the axes along which they differ.

    Args:
        study: the record of the study that all of them belong to.
        tuned: the keys whose values were chosen, by run directory, for runs of several studies.
    """
    runs, recorded = without_longer_continuations(runs), _recorded(runs, study)
    if not (recorded and study):  # else the submit has checked that each run is what its cell says
        if tuned or not recorded or _told_apart(runs, recorded) != recorded or any(length_axes(runs, recorded[0])):
            return _by_settings(runs, tuned)
        return Runs(_including_single(runs, recorded), recorded)
    there = {tuple(cell.values()) for cell in recorded}
    named = [_parsed(name, study) for name in study.get("cells", ())]
    gaps = [cell for cell in named if cell and tuple(cell.values()) not in there]
    lengths = [one | other for one, other in zip(length_axes(runs, recorded[0]), input_axes(runs), strict=True)]
    recorded = [{**cell, **length} for cell, length in zip(recorded, lengths, strict=True)]
    if any(ordinals_of([run._resolved or run.config for run in runs])):  # A reader has repeated part of an artifact.
        known, recorded = recorded[0].keys(), _told_apart(runs, recorded)
        lengths[0] |= {axis: value for axis, value in recorded[0].items() if axis not in known}
    gaps = [{**lengths[0], **gap} for gap in gaps]
    shown = {axis for length in lengths for axis in length}
    axes = {axis: values for axis, values in study.get("axes", {}).items() if axis not in shown}
    made = Runs(_including_single(runs, [*recorded, *gaps]), recorded, study.get("tune"), gaps, axes=axes)
    made.skipped, made.has_merged_cells = study.get("skipped", []), bool(study.get("merged"))
    made.study_name = study.get("name", made.study_name)
    return made


def _by_settings(runs: Sequence[Run], tuned: Mapping[Path, Collection[str]]) -> Runs:
    """Return runs with the settings in which they differ as axes, and mark those that tuning or `auto` chose."""
    keys = {folder: {_axis_name(key) for key in each} for folder, each in tuned.items()}
    every = set[str]().union(*keys.values())
    found = _told_apart(runs, cells([run.config for run in runs], every))
    made = Runs(_including_single([*map(_relabelled, runs, found)], found), found)
    names, chosen = made.display_names, []
    for axis in (axis for axis in made.axes if axis in every):
        untuned = [run for run in made if axis not in keys.get(run.folder, ())]
        fixed = {made.axis(run, axis) for run in untuned} - {show(None), ABSENT}
        if len(fixed) == 1:
            said = (
                f"Runs that were not tuned over the {names.words(axis)} have the value {names.value(axis, min(fixed))}."
            )
            made._given_notes += (Note("tuning", said),)
        if len(fixed) <= 1:  # A difference that tuning does not explain stays visible.
            chosen.append(axis)
    if ENGINE in made.axes and ENGINE not in differing_keys([run.config for run in runs]):
        chosen.append(ENGINE)
    made.chosen_axes = chosen
    return made


def _axis_name(key: str) -> str:
    """Return a key without the name of its choice: `optimizer.lr` for `optimizer.sgd.lr`."""
    parts = key.split(".")
    return ".".join(parts[::2]) if len(parts) == 3 and not key.startswith(FLAGS) else key


def _relabelled(run: Run, cell: Cell) -> Run:
    """Carry the labels of a study's values over to their spelling in `cell`: from `ipm.10` to `ipm eps=10`."""
    names, own = run.display_names, read_json(run.folder / "job.json").get("cell") or {}
    more = {
        f"{axis}={cell[axis]}": label
        for axis, value in own.items()
        if axis in cell and (label := names.value(axis, value)) != value
    }
    return replace(run, display_names=DisplayNames({**names.labels, **more})) if more else run


def _including_single(runs: Sequence[Run], every: Sequence[Cell]) -> list[Run]:
    """Show the score of a degraded run that is the only one of its configuration. `every` begins with their cells."""
    seeds = Counter(map(without_seed, every))
    single = [seeds[without_seed(cell)] == 1 for cell in every]
    return [replace(run, _included=True) if run.degraded and single[at] else run for at, run in enumerate(runs)]


def _told_apart(runs: Sequence[Run], given: Sequence[Cell]) -> list[Cell]:
    """Add axes until the runs that are equal on all axes but the seed are different seeds of one configuration."""
    alike: dict[tuple[str, ...], list[Run]] = {}
    for run, cell in zip(runs, given, strict=True):
        alike.setdefault(without_seed(cell), []).append(run)
    named = [(name, group) for name, some in alike.items() for group in by_configuration(some)]
    found = distinctions([group for _, group in named], [name for name, _ in named])
    more = {run.folder: axes for (_, group), axes in zip(named, found, strict=True) for run in group}
    return [{**cell, **more[run.folder]} for run, cell in zip(runs, given, strict=True)]


def _recorded(runs: Sequence[Run], study: Mapping[str, Any]) -> list[Cell]:
    """Return the cell of each run as its study recorded it; none unless all belong to one study.

    An equal run of another name may stand for a cell: `reused` in the study's record.
    """
    reused = {path: _parsed(cell, study) for cell, path in study.get("reused", {}).items()}
    jobs = [read_json(run.folder / "job.json") for run in runs]
    found = [reused.get(str(run.folder)) or job.get("cell") for run, job in zip(runs, jobs, strict=True)]
    recorded = [cell for cell in found if cell]
    if not all(found) or not (study or len({job.get("series") for job in jobs}) == 1):
        return []
    is_one_submit = len({job.get("first") for job in jobs}) == 1
    return recorded if study or is_one_submit or _explain_differences(recorded, runs) else []


def _explain_differences(recorded: Sequence[Cell], runs: Sequence[Run]) -> bool:
    """Return True if runs differ only along the axes of all their cells. Sweeps of one spec may each have others."""
    axes = {_axis_name(axis) for axis in recorded[0]}
    differing = differing_keys([run.config for run in runs])
    has_same_axes = all(cell.keys() == recorded[0].keys() for cell in recorded)
    return has_same_axes and all(key in axes or key.partition(".")[0] in axes for key in differing)


def _parsed(name: str, study: Mapping[str, Any]) -> Cell:
    """Return the values of a cell by axis; older records have only its name, `aggregator=median,seed=3`.

    There, {} stands for a name that is shortened.
    """
    if isinstance(study.get("cells"), Mapping) and name in study["cells"]:
        cell: Cell = study["cells"][name]
        return cell
    values = [part.partition("=")[2] for part in name.split(",")]
    axes: Mapping[str, Sequence[str]] = study["axes"]
    whole = len(values) == len(axes) and all(value in known for value, known in zip(values, axes.values(), strict=True))
    return dict(zip(axes, values, strict=True)) if whole else {}


def scores_by_client(run: Run) -> dict[int, dict[str, float]]:
    """Return the metrics of each client in a run's last evaluation; {} if the record has none."""
    each = (run.evaluations[-1] if run.evaluations else {}).get(NODES_EACH) or {"nodes": []}
    return {
        client: {name: values[index] for name, values in each["scores"].items()}
        for index, client in enumerate(each["nodes"])
    }


def _scores(evaluation: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in evaluation.items() if name not in _NOT_SCORES}


def _summary(run: Run) -> dict[str, Any]:
    job, last = run.config["job"], run.evaluations[-1] if run.evaluations else {}
    return {
        "job_name": run.name, "run_id": job.get("run_id", ""), "run_dir": str(run.folder), "state": run.state,
        "diverged": run.diverged, "degraded": bool(run.degraded), "early_end": (run.early_end or {}).get("cause"),
        "caveats": ", ".join(run.caveats), "steps": last.get("round"), **run._rejections, **_scores(last),
        **run._last_values, f"best_{run.score.name}": run._best,
        "clock": last.get("clock"), "wall": last.get("wall"), "bytes": run.bytes if run.has_traffic else None,
        "train_clock": run.train_clock[-1] if run.train_clock else None, "disturbed": ", ".join(time_marks(run)),
        **phase_times(run),
    }  # fmt: skip


def _evaluations(run: Run) -> dict[str, Any]:
    """Return the columns of a run's evaluations, each as a list or as one value for all rows."""

    def column(name: str, absent: float | None = None) -> list[Any]:
        return [each.get(name, absent) for each in run.evaluations]

    def sequence(values: Sequence[float]) -> list[float] | None:
        return list(values[: len(run.evaluations)]) or None

    rounds = column("round")
    scores = {name: column(name, math.nan) for name in _scores(dict.fromkeys(chain.from_iterable(run.evaluations)))}
    first = {name: scores[name] for name in _scores(run.evaluations[0])}
    disturbed = [", ".join(time_marks(run, step)) for step in rounds] if time_marks(run) else ""
    return {
        "run_id": run.config["job"].get("run_id", ""), "step": rounds, "clock": column("clock"), "wall": column("wall"),
        "bytes": sequence(run.moved), "epoch": sequence(run.epochs), **first,
        "train_clock": sequence(run.train_clock), "disturbed": disturbed, **scores,
    }  # fmt: skip


def step_events(run: Run) -> list[dict[str, Any]]:
    """Return the lines of a run's steps in metrics.jsonl; [] without that file."""
    path = run.folder / "ps" / "metrics.jsonl"
    return [event for event in read_metrics(path) if event.get("event") == "step"] if path.exists() else []


def _steps(run: Run) -> Iterator[dict[str, Any]]:
    for event in step_events(run):
        values = {name: value for name, value in event.items() if name not in ("event", "non_finite")}
        yield {"run_id": run.config["job"].get("run_id", ""), **values}


def _frame(rows: Sequence[Mapping[str, Any]] | Mapping[str, list[Any]]) -> pandas.DataFrame:
    import pandas

    return pandas.DataFrame(rows)
