"""The section of a report on tuning: the chosen values, and the validation scores of all candidates."""

from kuiper.analysis.report.document import Grid, Row, renamed
from kuiper.analysis.tuning_notes import FEW, criterion
from kuiper.analysis.units import Unit
from kuiper.cluster.study.search.tuning import Tuning
from kuiper.results.choice import runs_of
from kuiper.results.display_names import ABSENT, DisplayNames


def tuning_grids(tuning: Tuning, names: DisplayNames) -> list[Grid]:
    """Return the table of all candidates. If they are many, a table of the chosen ones comes first."""
    plan = tuning.plan
    methods = [key for key in plan.methods if len(tuning.axes[key]) > 1]
    by = tuning.cost if tuning.goals else tuning.metric
    header = [*methods, *plan.space, by.label, *["runs"] * plan.race]
    worst = f", the worst over {names.words(plan.worst_over)}" if plan.worst_over else ""
    how = f"{criterion(tuning)}{worst}, mean over the seeds"

    def grid(rows: list[Row], caption: str) -> Grid:
        return renamed(Grid(header, rows, caption, keys=len(methods)), names, [*methods, *plan.space])

    rows: list[Row] = []
    for method, choice in tuning.choices.items():
        for name in choice.tried:
            texts = [*map(tuning.labels(method).__getitem__, methods), *_candidate(tuning, method, name)]
            rows.append([(text, name == choice.chosen) for text in texts])
    every = grid(rows, f"All candidates, by {how}. Bold: chosen.")
    winners: list[Row] = [[(text, False) for text, _ in row] for row in rows if row[0][1]]
    return [grid(winners, f"Chosen values: those with {how}."), every] if len(rows) > FEW else [every]


def _candidate(tuning: Tuning, method: str, name: str) -> list[str]:
    """Return the values of a candidate, its result, and in a race the runs that this rests on."""
    choice, own = tuning.choices[method], tuning.methods[method]
    result, values = choice.tried[name], tuning.values(own.cells[name])
    if result.mean is None:
        text = result.mark
    elif choice.by == tuning.cost:
        winners = (
            each.tried[each.chosen].mean for each in tuning.choices.values() if each.chosen and each.by == choice.by
        )
        text = Unit.of(winners, choice.by.unit.strip()).text(result.mean)
    else:
        text = f"not reached; {choice.by.label} " * (method in tuning.goals) + choice.by.text(result.mean)
    if result.mean is not None and result.mark:
        text += f" ({result.mark})"
    counted, total = (len(runs_of({name: each[name]})) for each in (choice.counted, own.tuning))
    return [
        *(values.get(key, ABSENT) for key in tuning.plan.space),
        text,
        *[f"{counted} of {total}"] * tuning.plan.race,
    ]
