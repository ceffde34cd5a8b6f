"""Step 5: the notes under a table."""

from collections.abc import Iterator

from kuiper._base.score import REJECTED
from kuiper._base.score.names import has_direction
from kuiper.analysis.budget import UNEQUAL_TIMES, Budget, largest_first
from kuiper.analysis.cells import axis_names
from kuiper.analysis.clocks import SHARED_GPU, UNCOUNTED
from kuiper.analysis.comparison.arrange import Arrangement
from kuiper.analysis.comparison.measure import Measurement
from kuiper.analysis.comparison.rank import Ranking, column_entries
from kuiper.analysis.comparison.request import Request
from kuiper.analysis.entries import unranked_marks
from kuiper.analysis.notes import merged, quantities
from kuiper.analysis.outcomes import TARGET_LOST, TOLERANCE
from kuiper.analysis.readout import LAST, Readout
from kuiper.analysis.scored_models import model_notes
from kuiper.analysis.study import Runs, notes_on
from kuiper.results.notes import Note, as_note, first_few
from kuiper.spec.job_conf import LENGTHS


def explain(
    runs: Runs, request: Request, arrangement: Arrangement, measurement: Measurement, ranking: Ranking
) -> list[Note]:
    """Return the notes that a reader of the table needs, in the order of the steps that they explain."""
    notes: list[Note | str] = [
        *merged(_on_runs(runs, measurement)),
        *_on_seeds(runs, arrangement, measurement),
        *_on_lengths(runs, arrangement),
        *_on_early_ends(runs, request, measurement),
        *_on_score(runs, measurement),
        *model_notes(runs, (measurement.target or measurement).score.name.removeprefix("best_")),
        *_on_budget(arrangement, measurement),
        *measurement.readout.notes,
        *["Entries with different targets are not compared."] * bool(measurement.mixed_columns),
        *_on_ranking(arrangement, ranking),
    ]
    return [as_note(each) for each in notes]


def _on_lengths(runs: Runs, arrangement: Arrangement) -> Iterator[str]:
    """Name a length that differs within a column, if the table has no place for it."""
    columns = axis_names(arrangement.columns)
    for axis in (axis for axis in LENGTHS if axis in runs.axes and axis not in axis_names(arrangement.rows)):
        if axis not in runs.chosen_axes and not runs.is_bound(axis, columns):
            lengths = sorted((value for value in runs.axes[axis] if value[:1].isdigit()), key=float)
            if lengths[1:]:
                yield f"Entries of one column ran for different numbers of {axis}: {first_few(lengths)}."


def _on_runs(runs: Runs, measurement: Measurement) -> list[Note]:
    """Return the collector's notes on the quantities that the table shows."""
    budget = measurement.readout.budget
    applies = {
        "disturbed": budget or any(entry.marks for entry in measurement.entries.values()),
        UNEQUAL_TIMES: not (budget or measurement.target),
    }
    notes = notes_on(runs, quantities(measurement.score.name, measurement.x))
    return [note for note in notes if applies.get(note.code, True)]


def _on_seeds(runs: Runs, arrangement: Arrangement, measurement: Measurement) -> Iterator[str]:
    entries = measurement.entries.values()
    if any(TARGET_LOST in labels for entry in entries for labels in entry.marks.values()):
        yield f"Target lost: the last score misses the target by more than {TOLERANCE:.0%} of its value."
    if arrangement.worst_over in runs.tuned_per:
        axis = arrangement.names.words(str(arrangement.worst_over))
        yield f"Each {axis} was tuned separately, so the worst case is optimistic."
    if runs.skipped:
        yield "Jobs with more attackers than their aggregator tolerates were skipped."
    if any(entry.degraded for entry in entries):
        yield "Degraded runs lost nodes and are left out of the means."


def _on_early_ends(runs: Runs, request: Request, measurement: Measurement) -> Iterator[Note | str]:
    reads_last = request.at == LAST or measurement.readout.budget
    if measurement.target:
        yield from measurement.target.notes(runs)
    elif reads_last and any(entry.ended_early for entry in measurement.entries.values()):
        yield "Runs that ended early have the score of the evaluation at which stop_at or patience ended them."


def _on_score(runs: Runs, measurement: Measurement) -> Iterator[str]:
    score = measurement.score
    if score.name in REJECTED and any(entry.unmeasured for entry in measurement.entries.values()):
        yield (
            "Not evaluated: the aggregator has no weights to show whom it rejects, as with median, "
            "or the run has no nodes of the kind that this rate counts."
        )
    if not (score.lower_is_better or has_direction(score.name, runs.score)):
        yield f"It is not known whether a higher {score.name} is better; this table assumes so."


def _on_budget(arrangement: Arrangement, measurement: Measurement) -> Iterator[Note | str]:
    budget = measurement.readout.budget
    if budget is None:
        return
    yield from _on_unspent(arrangement, measurement.readout, budget)
    cut = [arrangement.entry_name(*at) for at, entry in measurement.entries.items() if entry.is_cut_at_target]
    if cut and len(arrangement.row_parts) > 1:
        fact = f"stop_at ended runs of {first_few(cut)} within the budget, so their column is not ranked."
        yield Note("other", fact, advice="Choose a smaller budget, or run without stop_at.")


def _on_unspent(arrangement: Arrangement, readout: Readout, budget: Budget) -> Iterator[str]:
    """Name the entries whose runs ended within the budget, and those that were last evaluated before its end."""
    ends: dict[str, float] = {}
    gaps: dict[str, float] = {}
    for run in readout.runs:
        if not (gap := readout.unspent.get(run.key)):
            continue
        name = arrangement.entry_name(*arrangement.position(readout.runs.cell(run)))
        end = run.along(budget.x)[-1]
        if end < budget.amount:
            ends[name] = max(ends.get(name, 0.0), end)
        else:
            gaps[name] = max(gaps.get(name, 0.0), gap)
    if ends:
        yield f"Runs ended within the budget, after at most {largest_first(ends, budget.text)}."
    if gaps:
        yield f"The scores were measured before the budget was spent, by up to {largest_first(gaps, budget.text)}."


def _on_ranking(arrangement: Arrangement, ranking: Ranking) -> Iterator[Note | str]:
    lacks_speedup = any(entry.mean is not None and entry.speedup is None for entry in ranking.entries.values())
    if arrangement.baseline and lacks_speedup:
        yield "There is no speed-up without a baseline value, at zero cost, across clocks, or between two bounds."
    marks = set[str]().union(*map(unranked_marks, ranking.entries.values()))
    if UNCOUNTED in marks:
        yield "Times are not ranked where a method's computation could not be counted."
    if SHARED_GPU in marks:
        yield Note(
            "shared GPU", "Times from a shared GPU are not ranked.", advice="`study.parallel: 1` gives clean ones."
        )
    for column in arrangement.column_parts:
        yield from _on_partial_worst_cases(arrangement, ranking, column)


def _on_partial_worst_cases(arrangement: Arrangement, ranking: Ranking, column: str) -> Iterator[str]:
    """Name the entries of a column whose worst case covers fewer values than the column has."""
    names, axis = arrangement.names, arrangement.worst_over or ""
    entries = column_entries(ranking.entries, arrangement, column)
    every = {value for entry in entries.values() for value in entry.met}
    for row, entry in entries.items():
        if len(entry.met) < len(every):
            values = " and ".join(names.value(axis, value) for value in entry.met)
            name = arrangement.entry_name(row, column)
            yield f"{name} was run with {names.key(axis)} {values} only, and is not compared in that column."
