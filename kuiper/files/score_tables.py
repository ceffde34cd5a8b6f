"""Scores by round that another program has written to a table, such as a paper's log or a chart exported by wandb."""

import math
import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from kuiper._base.grouping import grouped
from kuiper.files import numerals
from kuiper.files.cells import Table, warn_of_similar
from kuiper.files.columns import fold, is_unnamed
from kuiper.files.messages import FileError, quote
from kuiper.files.score_columns import BYTES, COMMON, choose, listed
from kuiper.files.table import read_table

_STEPS = ("global_step", "trainer/global_step", "train/global_step", "step", "iteration", "iter")
_ROUNDS = (
    "round", "rounds", "comm_round", "communication_round", "global_round", "server_round", "round_num",
    "round_number", "epoch", *_STEPS, "epochs", "steps", "iterations",
)  # fmt: skip
_SEEDS = ("seed", "trial", "repeat")
_BYTES = {"kb": 1e3, "mb": 1e6, "gb": 1e9}
_METHODS = ("method", "algorithm", "strategy")
_SEED = re.compile(r"[\s,_-]*seed[\s=_-]?(\d+)", re.IGNORECASE)
_ACCURACIES = ("top_1", "top_5")
_NOT_FINITE = re.compile(r"\s*[+-]?(inf(inity)?|nan)\s*", re.IGNORECASE)
_Run = tuple[tuple[str, str], ...]
"""The items of `ScoredRun.values`."""


@dataclass
class ScoredRun:
    """One run of a table.

    Attributes:
        values: its `method` and `seed` if the table has them, and its value in each column that is a setting.
        scores: metric -> round -> value, under kuiper's names, with accuracies in percent and NaN if not finite.
    """

    values: dict[str, str]
    scores: dict[str, dict[int, float]] = field(default_factory=dict)


@dataclass(frozen=True)
class ScoreTable:
    """The runs of a table.

    Attributes:
        metrics: kuiper's name for each column that was read, the score first.
        readings: how the columns were read, such as `test_acc as top_1`.
    """

    runs: list[ScoredRun]
    metrics: dict[str, str]
    readings: list[str]


class _Cell(NamedTuple):
    """A value of a column."""

    run: _Run
    row: int
    number: float


def read_scores(path: Path, settings: Collection[str] = (), values: Sequence[str] = ()) -> ScoreTable:
    """Read a table with a column for the round and one for the score. An empty cell is no evaluation.

    Args:
        settings: the names of the columns that tell runs apart, besides the method and the seed.
        values: the names of the columns that are asked for.

    Raises:
        FileError: the table is malformed or ambiguous.
    """
    table = read_table(path)
    counter = _counter(table)
    keys = {"method": _first(table, _METHODS), "seed": _first(table, _SEEDS)}
    keys |= {key: _first(table, [key]) for key in settings}
    labels = {key: _labels(table, column, key) for key, column in keys.items() if column}
    columns = _by_title(table, [*keys.values(), *(_first(table, [name]) for name in _ROUNDS)])
    metrics, required = choose(path, [*columns], values)
    runs: dict[_Run, ScoredRun] = {}
    read: dict[str, str] = {}
    readings, score_scale = [], None
    for title, metric in metrics.items():
        with nullcontext() if title in required else suppress(FileError):
            cells = _cells(table, columns[title], labels)
            scale = _scale(table, columns[title], metric, cells, score_scale)
            if not read:
                counter, score_scale = _unit(table, counter, cells), scale if metric.endswith(_ACCURACIES) else None
            for run, scored in _by_round(table, counter, metric, cells).items():
                scaled = scored if scale == 1 else {at: round(scale * scored[at], 10) for at in scored}
                runs.setdefault(run, ScoredRun(dict(run))).scores[metric] = scaled
            read[title] = metric
            readings += _reading(title, metric, scale)
    rounds = [f"{counter}{' + 1' * _first_round(table, counter)} as the round"] * (fold(counter) != "round")
    return ScoreTable([*runs.values()], read, [*rounds, *readings])


def name_and_seed(name: str) -> dict[str, str]:
    """Split a path or the name of a run, such as `fedavg_seed1`, into `method` and `seed`."""
    seeds = _SEED.findall(name)
    return {"method": _SEED.sub("", name).strip(" _-") or name} | ({"seed": str(int(seeds[-1]))} if seeds else {})


def _first(table: Table, names: Sequence[str]) -> str | None:
    """Return the column with the first of these names that the table has, in any letter case."""
    return next((column for name in names for column in table.columns if fold(column) == fold(name)), None)


def _counter(table: Table) -> str:
    """Return the column that counts the rounds."""
    path, column = table.origin.path, _first(table, _ROUNDS)
    if column is None:
        problem = f"has no column for the round; its columns are {listed(table.columns)}"
        raise FileError(path, problem, "give one row per evaluation, with the columns `round` and `accuracy`")
    if fold(column) in ("epoch", "epochs") and any(each % 1 for each in table.numbers(column, missing=0)):
        if steps := _first(table, _STEPS):  # as in Hugging Face
            return steps
        remedy = "add a column `round` or `step` with whole numbers, or keep only the rows of whole epochs"
        raise FileError(path, f"has fractions in {quote(column)}, which counts its rounds", remedy)
    return column


def _unit(table: Table, counter: str, cells: Sequence[_Cell]) -> str:
    """Return `step` in place of `epoch` if Lightning has scored several times per epoch."""
    for own in grouped(cells, lambda cell: cell.run).values():
        rows = [cell.row for cell in own if not math.isnan(cell.number)]
        if _repeats_epochs(table, counter, rows):
            return "step"
    return counter


def _repeats_epochs(table: Table, counter: str, rows: Sequence[int]) -> bool:
    """Return True if some rows share an epoch, and their steps show that they belong to one run."""
    if counter != "epoch" or "step" not in table or len(set(_integers(table, counter, rows))) == len(rows):
        return False
    counts = zip(_integers(table, counter, rows), _integers(table, "step", rows), strict=True)
    return all(epoch <= next_epoch and step < next_step for (epoch, step), (next_epoch, next_step) in pairwise(counts))


def _first_round(table: Table, counter: str) -> int:
    """Return the round of the count 0. Lightning and Keras call the first trained epoch so."""
    is_of_trainer = "step" in table or ("loss" in table and "val_loss" in table)
    return int(counter == "epoch" and is_of_trainer and 0 in table.numbers(counter, missing=-1))


def _integers(table: Table, column: str, rows: Sequence[int]) -> list[int]:
    """Return the counts in some rows. Others may lack one, as those of Lightning's LearningRateMonitor do."""
    some = Table(
        table.origin, {column: [table.columns[column][row] for row in rows]}, [table.lines[row] for row in rows]
    )
    return some.integers(column, minimum=0) if rows else []


def _labels(table: Table, column: str, key: str) -> list[str]:
    """Return the values of a column that tells runs apart. Equal numbers get one spelling."""
    if key == "seed":
        return [*map(str, table.integers(column))]
    labels = table.labels(column)
    warn_of_similar(labels, table.origin.path, key)
    mark = table.origin.mark or numerals.decimal_mark(labels) or "."
    numbers = {text: numerals.parse(text, mark) for text in set(labels) if key != "method"}
    return [text if numbers.get(text) is None else f"{numbers[text]:.15g}" for text in labels]


def _by_title(table: Table, taken: Collection[str | None]) -> dict[str, dict[str, str]]:
    """Return the columns that may hold scores, by title and run. Only wandb names runs: `RUN - TITLE`."""
    found: dict[str, dict[str, str]] = {}
    for column in table.columns:
        run, _, title = column.rpartition(" - ") if f"{column}__MIN" in table else ("", "", column)
        if not (column in taken or is_unnamed(title) or title.startswith("_") or title.endswith(("__MIN", "__MAX"))):
            found.setdefault(title, {})[run] = column
    if not found:
        problem = f"has no scores; its columns are {listed(table.columns)}"
        raise FileError(table.origin.path, problem, "add a column `accuracy`")
    return found


def _cells(table: Table, columns: Mapping[str, str], labels: Mapping[str, Sequence[str]]) -> list[_Cell]:
    """Return the values of the columns with one title."""
    cells = []
    for name, column in columns.items():
        named = name_and_seed(name) if name else {}
        for row, number in enumerate(_numbers(table, column)):
            if number is not None:
                run = named | {key: texts[row] for key, texts in labels.items()}
                cells.append(_Cell(tuple(run.items()), row, number))
    if not cells:
        raise FileError(table.origin.path, f"has no scores in {listed(columns.values())}", "name another with --value")
    return cells


def _numbers(table: Table, column: str) -> list[float | None]:
    """Return the values of a column, with NaN for those that are not finite and None for empty cells."""
    with suppress(FileError):
        return [*table.numbers(column)]
    texts = ["" if cell is None else str(cell).rstrip("% ") for cell in table.columns[column]]
    finite = ["" if _NOT_FINITE.fullmatch(text) else text for text in texts]
    numbers = Table(table.origin, {column: finite}, table.lines).numbers(column, missing=math.nan)
    rows = zip(numbers, texts, finite, strict=True)
    return [None if math.isnan(number) and text == kept else number for number, text, kept in rows]


def _scale(
    table: Table, columns: Mapping[str, str], metric: str, cells: Sequence[_Cell], of_score: float | None
) -> float:
    """Return the factor of a column's values. Accuracies are fractions if none has a percent sign or exceeds 1."""
    column = next(iter(columns.values()))
    if metric == BYTES:
        return _BYTES.get(fold(column).rstrip(")]")[-2:], 1)
    if not metric.endswith(_ACCURACIES):
        return 1
    finite = [cell for cell in cells if not math.isnan(cell.number)]
    if metric in COMMON and (wrong := next((cell for cell in finite if not 0 <= cell.number <= 100), None)):
        problem = f"{quote(column.rpartition(' - ')[2])} is {wrong.number:g}, but an accuracy lies between 0 and 100"
        raise FileError(table.location(wrong.row), problem, "correct the value or remove the row")
    has_sign = any("%" in str(cell) for each in columns.values() for cell in (each, *table.columns[each]))
    if has_sign or (metric not in COMMON and of_score == 1):  # That of a backdoor may well stay below 1%.
        return 1
    by_method = grouped(finite, lambda cell: dict(cell.run).get("method", ""))
    highest = {method: max(abs(cell.number) for cell in own) for method, own in by_method.items()}
    low = [method for method, number in highest.items() if 0 < number <= 1]
    if low and max(highest.values()) > 1:
        problem = f"has accuracies of at most 1 for {low[0]}, but not for others: it may mix fractions and percent"
        raise FileError(table.origin.path, problem, "use one unit; if all are percent, add `(%)` to the column's name")
    return 100 if low else 1


def _reading(title: str, metric: str, scale: float) -> list[str]:
    """Say how a column is read, unless its name says so."""
    if metric == BYTES:
        return [f"{title} as the traffic up to each round"] * (title != BYTES)
    if scale != 1:
        return [f"{title} as {metric}, in fractions of 1"]
    return [f"{title} as {metric}"] * (title != metric and (title, metric) != ("accuracy", "top_1"))


def _by_round(table: Table, counter: str, metric: str, cells: Sequence[_Cell]) -> dict[_Run, dict[int, float]]:
    """Return the values of each run by round. A number replaces a NaN, and a later step an earlier one."""
    found: dict[_Run, dict[int, float]] = {}
    first = _first_round(table, counter)
    for run, own in grouped(cells, lambda cell: cell.run).items():
        rows = [cell.row for cell in own]
        may_repeat = _repeats_epochs(table, counter, rows)
        scored, first_rows = found.setdefault(run, {}), dict[int, int]()
        for (_, row, number), count in zip(own, _integers(table, counter, rows), strict=True):
            if math.isnan(number):
                scored.setdefault(first + count, number)
            elif first_rows.setdefault(count, row) == row or may_repeat:
                scored[first + count] = number
            else:
                raise _repeated(table, first_rows[count], row, first + count)
        if metric == BYTES and any(scored[later] <= scored[earlier] for earlier, later in pairwise(sorted(scored))):
            problem = "bytes does not grow in each round"
            raise FileError(table.origin.path, problem, "give the bytes moved up to each round")
    return found


def _repeated(table: Table, first: int, second: int, step: int) -> FileError:
    """Return the error for two rows of one run and round."""
    differing = [name for name, cells in table.columns.items() if cells[first] != cells[second]]
    problem = f"has round {step} again, as {table.location(first)} does"
    problem += f"; the rows differ in {listed(differing)}" if differing else ""
    remedy = "keep one row per round; a column that tells runs apart is `seed`, `method`, or named by `report --rows`"
    return FileError(table.location(second), problem, remedy)
