"""The table that `plot` prints beside its figure."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from kuiper._base.score import Score
from kuiper._base.score.names import VALIDATION
from kuiper.analysis.outcomes import DEFAULT_TARGET
from kuiper.analysis.units import Unit
from kuiper.display.fitted_table import FittedTable
from kuiper.display.output import console
from kuiper.results.caveats import counted_labels
from kuiper.results.early_end import early_end_text
from kuiper.results.seeds import UNMEASURED


def print_table(rows: Sequence[Mapping[str, Any]], final_only: bool = False, is_drawn: Sequence[bool] = ()) -> None:
    """Print the rows of `kuiper.analysis.compare` as a table.

    Args:
        final_only: omit the best value and the time to the target, for a number that training does not improve.
        is_drawn: for each row, whether the figure has it. If it lacks some, the others are marked.
    """
    score = Score.of(rows[0])
    marked = [] if all(is_drawn) else [index for index, drawn in enumerate(is_drawn) if drawn]
    columns = {
        "configuration": [row["label"] + " *" * (index in marked) for index, row in enumerate(rows)],
        "seeds": [*map(_seeds, rows)],
        "state": [*map(_state, rows)],
        _heading(score): [_score(row, score.name, score, row["mark"] if row["left_out"] else "") for row in rows],
    }
    if not final_only:
        columns["best"] = [_score(row, f"best_{score.name}", score) for row in rows]
        columns |= _time_column(rows, score)
    table = FittedTable(*columns, box=None, pad_edge=False)
    for texts in zip(*columns.values(), strict=True):
        table.add_row(*texts)
    console().print(table)
    if not final_only and any(row["default_target"] for row in rows):
        console().print(DEFAULT_TARGET)
    if marked:
        console().print("*: drawn; tuning has left out the others")
    if any(row[f"{score.name}_ci"] is not None for row in rows):
        console().print("±: the 95% confidence interval of the mean over the seeds")


def _heading(score: Score) -> str:
    """Return the label of a metric, which tells a validation score from the test score of tables."""
    is_unnamed = score.name.startswith(VALIDATION) and not score.label.startswith("validation")
    return f"validation {score.label}" if is_unnamed else score.label


def _seeds(row: Mapping[str, Any]) -> str:
    count = len(row["seeds"])
    return f"{count} of {count + len(row['left_out'])}" if row["left_out"] else str(count)


def _score(row: Mapping[str, Any], key: str, score: Score, mark: str = "") -> str:
    return _with_interval(row, key, f"{{:{score.form}}}".format, score.unit, mark)


def _time_column(rows: Sequence[Mapping[str, Any]], score: Score) -> dict[str, list[str]]:
    """Return the heading and the texts of the times to the target, or without a common clock the rounds."""
    is_training = any(row["train_clock"] is not None and not row["virtual"] for row in rows)
    key, word = ("train_time_to_target", "training time") if is_training else ("time_to_target", "time")
    unit, texts = Unit.of((row[key] for row in rows), "s"), []
    name = f"{unit.name} simulated" if rows[0]["virtual"] else unit.name
    if not rows[0]["common_clock"]:
        key, word, unit, name = "rounds_to_target", f"{rows[0]['unit']}s", Unit(""), ""
    for row in rows:
        text = _with_interval(row, key, unit.number, name, row["target_mark"])
        texts.append("≤" * row["upper_bound"] + text if text else _reached(row))
    targets = [f"{row['target']:g} {score.unit}".rstrip() for row in rows]
    if len(set(targets)) > 1:
        return {"target": targets, f"{word} to target": texts}
    return {f"{word} to {targets[0]}": texts}


def _reached(row: Mapping[str, Any]) -> str:
    if UNMEASURED in row["target_mark"]:
        return str(row["target_mark"])
    counted = [folder for folder in row["left_out"] if folder not in row["degraded"]]
    return f"reached by {row['reached']} of {len(row['seeds']) + len(counted)}" if row["reached"] else "not reached"


def _state(row: Mapping[str, Any]) -> str:
    """The states of a row's runs, and where they diverged."""
    count, states = len(row["states"]), Counter(filter(None, row["states"]))
    said = [state if count == 1 else f"{of} {state}" for state, of in states.items()]
    broken = [step for step in row["diverged"] if step is not None]
    if broken:
        said.append(
            f"diverged at {row['unit']} {broken[0]}"
            if count == 1
            else f"{len(broken)} of {count} diverged, the first at {row['unit']} {min(broken)}"
        )
    if early := list(filter(None, row.get("early_end", ()))):
        said.append(early_end_text(early[0], row["unit"]) if count == 1 else f"{len(early)} of {count} ended early")
    if degraded := row.get("degraded"):
        left_out = len(degraded.keys() & set(row["left_out"]))
        said.append(
            f"{left_out} degraded left out" if left_out else "degraded" if count == 1 else f"{len(degraded)} degraded"
        )
    return ", ".join([*said, *counted_labels(row.get("caveats", ()), count)])


def _with_interval(row: Mapping[str, Any], key: str, form: Callable[[float], str], unit: str, mark: str) -> str:
    """Return a mean with its half-width, unit and mark; "" without a mean."""
    if row[key] is None:
        return ""
    half = "" if row[f"{key}_ci"] is None else f" ± {form(row[f'{key}_ci'])}"
    return f"{form(row[key])}{half} {unit}".rstrip() + (f" ({mark})" if mark else "")
