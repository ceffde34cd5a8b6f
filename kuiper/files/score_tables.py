"""Scores by round that another program has written to a table, such as a paper's log or a chart exported by wandb."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kuiper.files.cells import Table, is_text, warn_of_similar
from kuiper.files.columns import fold
from kuiper.files.messages import FileError, quote
from kuiper.files.table import read_table

_ROUNDS = (
    "round", "rounds", "comm_round", "communication_round", "global_round", "server_round", "round_num",
    "round_number", "epoch", "global_step", "step", "iteration", "iter",
)  # fmt: skip
_SEEDS = ("seed", "trial", "repeat")
_TRAFFIC = re.compile(r"(?:comm[a-z]*|traffic)_(bytes|kb|mb|gb)")
_BYTES = {"bytes": 1.0, "kb": 1e3, "mb": 1e6, "gb": 1e9}
_METHODS = ("method", "algorithm", "strategy")
_WORDS = {
    "acc": "top_1", "accuracy": "top_1", "top1": "top_1", "top5": "top_5", "ppl": "perplexity",
    "test": "", "global": "", "percent": "", "metrics": "",
}  # fmt: skip
_SAMPLES = dict.fromkeys(("train", "training"), "training")
_SAMPLES |= dict.fromkeys(("val", "valid", "validation", "eval"), "validation")
_SEED = re.compile(r"[\s,_-]*seed[\s=_-]?(\d+)", re.IGNORECASE)
_NOT_FINITE = re.compile(r"\s*[+-]?(inf(inity)?|nan)\s*", re.IGNORECASE)


@dataclass
class ScoredRun:
    """One run of a table.

    Attributes:
        values: its `method`, its `seed` if it has one, and its value in each column that is a setting.
        scores: round -> metric -> value, under kuiper's names and with accuracies in percent.
    """

    values: dict[str, str]
    scores: dict[int, dict[str, float]] = field(default_factory=dict)


@dataclass(frozen=True)
class ScoreTable:
    """The runs of a table, and how its columns were read, such as `test_acc as top_1`."""

    runs: list[ScoredRun]
    readings: list[str]


def read_scores(path: Path, settings: Collection[str] = ()) -> ScoreTable:
    """Read a table with a column for the round, and one or more for scores. An empty cell is no evaluation.

    Args:
        settings: the names of the columns that tell runs apart, besides the method and the seed.

    Raises:
        FileError: the table is malformed or ambiguous.
    """
    table = read_table(path)
    round_column, method_column = _first(table, _ROUNDS), _first(table, _METHODS)
    if round_column is None:
        problem = f"has no column for the round; its columns are {_listed(table.columns)}"
        raise FileError(path, problem, "give one row per evaluation, with the columns `round` and `accuracy`")
    keys = {"method": method_column, "seed": _first(table, _SEEDS)} | {key: _first(table, [key]) for key in settings}
    labels = {key: table.labels(column) for key, column in keys.items() if column}
    for key, each in labels.items():
        warn_of_similar(each, path, key)
    if keys["seed"]:
        labels["seed"] = [*map(str, table.integers(keys["seed"]))]
    counters = [round_column]
    if fold(round_column) == "epoch" and any(each % 1 for each in table.numbers(round_column)):  # as in Hugging Face
        round_column = _steps_beside(table, round_column)
    is_by_step = round_column == "epoch" and "step" in table  # Lightning logs training in several steps of an epoch.
    counters += [round_column, *["step"] * is_by_step]
    unread = [column for column in table.columns if column not in (*counters, *keys.values())]
    in_rows = [{key: each[row] for key, each in labels.items()} for row in range(len(table))]
    rounds = table.integers(round_column, minimum=0)
    readings = [f"{round_column} as the round"] * (fold(round_column) != "round")
    runs: dict[tuple[str, ...], ScoredRun] = {}
    lines: dict[tuple[object, ...], int] = {}
    for column, name, metric in _score_columns(table, unread):
        named = name_and_seed(name or path.stem)
        rows = [named | values for values in in_rows]
        numbers, reading = _numbers(table, column, metric, [row["method"] for row in rows])
        if traffic := _TRAFFIC.fullmatch(metric):
            metric, reading = "bytes", [f"{column} as the traffic up to each round"]
            numbers = [number * _BYTES[traffic[1]] for number in numbers]
        readings += reading
        for row, values in enumerate(rows):
            if math.isnan(numbers[row]):
                continue
            first = lines.setdefault((*values.values(), metric, rounds[row]), row)
            if first != row and not (is_by_step and metric.startswith("training")):  # Its last batch counts.
                raise _repeated(table, (first, row), rounds[row], unread)
            run = runs.setdefault(tuple(values.values()), ScoredRun(values))
            run.scores.setdefault(rounds[row], {})[metric] = numbers[row]
    if not runs:
        raise FileError(path, f"has no scores; its columns are {_listed(table.columns)}", "add a column `accuracy`")
    return ScoreTable([*runs.values()], list(dict.fromkeys(readings)))


def name_and_seed(name: str) -> dict[str, str]:
    """Split the name of a file or run, such as `fedavg_seed1`, into `method` and `seed`."""
    seed = _SEED.search(name)
    return {"method": _SEED.sub("", name).strip(" _-") or name} | ({"seed": str(int(seed[1]))} if seed else {})


def _first(table: Table, names: Sequence[str]) -> str | None:
    """Return the column with the first of these names that the table has, in any letter case."""
    return next((column for name in names for column in table.columns if fold(column) == fold(name)), None)


def _steps_beside(table: Table, epochs: str) -> str:
    """Return the column that counts the rounds of a table whose epochs are fractions."""
    if column := _first(table, _ROUNDS[_ROUNDS.index("epoch") + 1 :]):
        return column
    remedy = "add a column `round` or `step` with whole numbers, or keep only the rows of whole epochs"
    raise FileError(table.origin.path, f"has fractions in {quote(epochs)}, which counts its rounds", remedy)


def _score_columns(table: Table, columns: Sequence[str]) -> Iterator[tuple[str, str, str]]:
    """Yield each column of scores with its run's name and its metric. Only wandb names runs: `RUN - METRIC`."""
    seen: dict[tuple[str, str], str] = {}
    for column in columns:
        name, _, title = column.rpartition(" - ") if f"{column}__MIN" in table else ("", "", column)
        is_of_training = f"val_{title}" in table or f"eval_{title}" in table  # as in Keras and Hugging Face
        metric = _metric(f"train_{title}" if is_of_training else title)
        is_score = metric.endswith(("top_1", "loss")) or not any(map(is_text, table.columns[column]))
        if not is_score or title.startswith("_") or title.endswith(("__MIN", "__MAX")):
            continue
        if (other := seen.setdefault((name, metric), column)) != column:
            problem = f"has the columns {quote(other)} and {quote(column)}, which both mean {metric}"
            raise FileError(table.origin.path, problem, "remove or rename one of them")
        yield column, name, metric


def _metric(title: str) -> str:
    """Return kuiper's name for a column: `top_1` for `Test/Acc`, `validation_loss` for `val_loss`."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", title).lower()
    words = re.findall(r"[^\W_]+", re.sub(r"top[\s_-]?(\d)([\s_-]?acc(uracy)?)?", r"top\1", spaced))
    samples = [_SAMPLES[word] for word in words if word in _SAMPLES]
    rest = [_WORDS.get(word, word) for word in words if word not in _SAMPLES]
    return "_".join(filter(None, dict.fromkeys([*samples, *rest]))) or title


def _numbers(table: Table, column: str, metric: str, methods: Sequence[str]) -> tuple[list[float], list[str]]:
    """Return the values of a column, with NaN for empty cells, and how it was read unless its name says so."""
    cells = table.columns[column]
    has_sign = "%" in column or any(str(cell).strip().endswith("%") for cell in cells)
    plain = ["" if cell is None or _NOT_FINITE.fullmatch(str(cell)) else str(cell).rstrip("% ") for cell in cells]
    numbers = Table(table.origin, {column: plain}, table.lines).numbers(column, missing=math.nan)
    title = column.rpartition(" - ")[2]
    if not metric.endswith(("top_1", "top_5")):
        return numbers, [f"{title} as {metric}"] * (metric != title and metric.endswith("loss"))
    highest: dict[str, float] = {}
    for row, (method, number) in enumerate(zip(methods, numbers, strict=True)):
        if number < 0 or number > 100:
            raise table.error(row, column, "but an accuracy lies between 0 and 100")
        if not math.isnan(number):
            highest[method] = max(highest.get(method, 0), number)
    low = [] if has_sign else [method for method, number in highest.items() if number <= 1]
    if low and len(low) < len(highest):
        problem = f"{column} is at most 1 for {low[0]}, and above 1 for other methods: it may mix fractions and percent"
        raise FileError(table.origin.path, problem, f"use one unit; if all are percent, name the column `{column} (%)`")
    if low:
        return [round(100 * number, 10) for number in numbers], [f"{title} as {metric}, in fractions of 1"]
    return numbers, [f"{title} as {metric}"] * (title != metric and (title, metric) != ("accuracy", "top_1"))


def _repeated(table: Table, rows: tuple[int, int], step: int, columns: Sequence[str]) -> FileError:
    """Return the error for two rows of one run and round."""
    first, second = rows
    differing = [name for name in columns if table.columns[name][first] != table.columns[name][second]]
    problem = f"has round {step} again, as {table.location(first)} does"
    problem += f"; the rows differ in {_listed(differing)}" if differing else ""
    remedy = "keep one row per round; a column that tells runs apart is `seed`, `method`, or named by `report --rows`"
    return FileError(table.location(second), problem, remedy)


def _listed(names: Collection[str]) -> str:
    return ", ".join(map(quote, [*names][:8])) + (", ..." if len(names) > 8 else "")
