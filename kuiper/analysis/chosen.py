"""The results at the chosen values of a tuned study or a search, as short texts for a terminal."""

from dataclasses import replace

from kuiper.analysis.study import Runs
from kuiper.analysis.tables import table
from kuiper.analysis.targets import target_of
from kuiper.analysis.tuning import choose
from kuiper.analysis.tuning_notes import doubts, is_validated, place_text
from kuiper.results.display_names import with_samples


def tuned_lines(study: Runs) -> list[str]:
    """Return a line for each method, with its chosen values and their result, and then the doubts."""
    runs = choose(study)[0]
    if (tuning := runs.tuning) is None:
        return []
    names, axes = study.display_names, [axis for axis in tuning.plan.methods if len(tuning.axes[axis]) > 1]
    values = [] if tuning.plan.averaged else [runs.goal.cost, None] if runs.goal else [None]
    columns = [_texts(runs, ",".join(axes), value, tuning.plan.worst_over) for value in values]
    lines = []
    for method in tuning.methods:
        row = ", ".join(tuning.labels(method)[axis] for axis in axes)
        result = "; ".join(column[row] for column in columns if row in column)
        chosen = tuning.chosen_text(method)
        if place := place_text(tuning, method, names):  # The result is that of the whole grid.
            chosen += f" (chosen{place.removeprefix(',')})"
        lines.append(": ".join(filter(None, [tuning.title(method, names), chosen, result])))
    on_test_set = [] if is_validated(tuning) else ["The test set decided, so these scores are optimistic."]
    return [*lines, *(f"warning: {note}" for note in (*on_test_set, *doubts(tuning, names)))]


def _texts(runs: Runs, rows: str, cost: str | None, worst_over: str | None) -> dict[str, str]:
    """Return a table's entries by row, such as `test accuracy 88.10%`, or `138 s to 88% accuracy` for a cost."""
    made, texts = table(runs, rows, "", cost, worst_over), {}
    for (row, _), entry in made.cells.items():
        remark = replace(entry, ended_early=0).remark  # The summary's headline counts the early ends.
        if entry.mean is None:
            texts[row] = f"{target_of(runs)}: {remark}" if cost else remark
            continue
        if cost:
            unit = "" if made.unit.name else f" {runs[0].unit}s"
            text = f"{entry.bound}{made.unit.text(entry.mean)}{unit} to {target_of(runs)}"
        else:
            label = with_samples(made.score.name, made.score.label, runs[0].prints_scores)
            text = f"{label} {made.score.text(entry.mean)}"
        remarks = [remark, made.worst_over and not cost and f"worst {made.worst_over}"]
        texts[row] = text + "".join(f" ({each})" for each in remarks if each)
    return texts
