"""The table that `plot` prints beside its figure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from kuiper._base.score import Score
from kuiper.display.fitted_table import FittedTable
from kuiper.display.output import console
from kuiper.results.caveats import counted_labels
from kuiper.results.early_end import early_end_text


def print_table(rows: Sequence[Mapping[str, Any]], final_only: bool = False) -> None:
    """Print the rows of `kuiper.analysis.compare` as a table.

    Args:
        final_only: omit the best value and the time to the target, for a number that training does not improve.
    """
    table = FittedTable(box=None, pad_edge=False)
    score = Score.of(rows[0])
    target = f"{rows[0]['target']:g} {score.unit}".rstrip()
    training = any(row["train_clock"] is not None and not row["virtual"] for row in rows)
    time, word = ("train_time_to_target", "training time") if training else ("time_to_target", "time")
    columns = ["configuration", "seeds", "state", score.label, *(() if final_only else ("best", f"{word} to {target}"))]
    for column in columns:
        table.add_column(column, overflow="fold")
    for row in rows:
        count, all_seeds = len(row["seeds"]), len(row["seeds"]) + len(row["left_out"])
        excluded = len(row.get("degraded", {}).keys() & set(row["left_out"]))
        unit = "s simulated" if row["virtual"] else "s"
        form = ",.0f" if (row[time] or 0) >= 100 else ".3g"
        cells = [
            row["label"], f"{count} of {all_seeds}" if row["left_out"] else str(count), _state(row),
            _with_interval(row, score.name, score.form, score.unit, "mark" if row["left_out"] else ""),
            _with_interval(row, f"best_{score.name}", score.form, score.unit),
            _with_interval(row, time, form, unit, "target_mark")
            or _reached(row['reached'], all_seeds - excluded),
        ]  # fmt: skip
        table.add_row(*cells[: len(columns)])
    console().print(table)


def _reached(reached: int, count: int) -> str:
    return f"reached by {reached} of {count}" if reached else "not reached"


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


def _with_interval(row: Mapping[str, Any], key: str, form: str, unit: str, mark: str = "") -> str:
    """A mean, its half-width and the row's entry `mark`; '' without a mean."""
    if row[key] is None:
        return ""
    half = "" if row[f"{key}_ci"] is None else f" ± {row[f'{key}_ci']:{form}}"
    return f"{row[key]:{form}}{half} {unit}".rstrip() + (f" ({row[mark]})" if row.get(mark) else "")
