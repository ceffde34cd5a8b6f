"""Scores by round that another program has written to a table, such as a paper's log or a chart exported by wandb."""

import math
import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from kuiper._base.score.names import BUILT_IN, TRAINING, VALIDATION, is_maximized, is_minimized
from kuiper.files import numerals
from kuiper.files.cells import Table, is_text, warn_of_similar
from kuiper.files.columns import fold
from kuiper.files.messages import FileError, quote
from kuiper.files.table import read_table

_STEPS = ("global_step", "trainer/global_step", "train/global_step", "step", "iteration", "iter")
_ROUNDS = (
    "round", "rounds", "comm_round", "communication_round", "global_round", "server_round", "round_num",
    "round_number", "epoch", *_STEPS, "epochs", "steps", "iterations",
)  # fmt: skip
_SEEDS = ("seed", "trial", "repeat")
_TRAFFIC = re.compile(r"(?:comm[a-z]*|traffic)_(bytes|kb|mb|gb)")
_BYTES = {"bytes": 1.0, "kb": 1e3, "mb": 1e6, "gb": 1e9}
_METHODS = ("method", "algorithm", "strategy")
_WORDS = {
    "acc": "top_1", "accuracy": "top_1", "top1": "top_1", "top5": "top_5", "ppl": "perplexity",
    "acc1": "top_1", "acc5": "top_5", "test": "", "global": "", "percent": "", "metrics": "",
}  # fmt: skip
_SAMPLES = dict.fromkeys(("train", "training"), "training")
_SAMPLES |= dict.fromkeys(("val", "valid", "validation", "eval"), "validation")
_SEED = re.compile(r"[\s,_-]*seed[\s=_-]?(\d+)", re.IGNORECASE)
_HELD_OUT = re.compile("test|global|metrics", re.IGNORECASE)
_ACCURACIES = ("top_1", "top_5")
_NOT_FINITE = re.compile(r"\s*[+-]?(inf(inity)?|nan)\s*", re.IGNORECASE)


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
    """The runs of a table, and how its columns were read, such as `test_acc as top_1`."""

    runs: list[ScoredRun]
    readings: list[str]


class _Column(NamedTuple):
    """A column of scores. `run` is the name of its run in an export of wandb, and None stands for an empty cell."""

    name: str
    run: str
    metric: str
    numbers: list[float | None]


def read_scores(path: Path, settings: Collection[str] = ()) -> ScoreTable:
    """Read a table with a column for the round, and one or more for scores. An empty cell is no evaluation.

    Args:
        settings: the names of the columns that tell runs apart, besides the method and the seed.

    Raises:
        FileError: the table is malformed or ambiguous.
    """
    table = read_table(path)
    counters = _counters(table)
    keys = {"method": _first(table, _METHODS), "seed": _first(table, _SEEDS)}
    keys |= {key: _first(table, [key]) for key in settings}
    labels = {key: _labels(table, column, key) for key, column in keys.items() if column}
    columns = [*_score_columns(table, [name for name in table.columns if name not in (*counters, *keys.values())])]
    if "method" not in labels:
        _refuse_methods_as_columns(path, [column for column in columns if not column.run])
    in_fractions = _has_fractions(table, columns, labels.get("method") or [""] * len(table))
    rounds = table.integers(counters[0], minimum=0)
    readings = [f"{counters[0]} as the round"] * (fold(counters[0]) != "round")
    is_of_trainer = "step" in table or ("loss" in table and "val_loss" in table)  # Lightning or Keras
    if counters[0] == "epoch" and is_of_trainer and 0 in rounds:  # They call the first trained epoch 0.
        rounds, readings = [each + 1 for each in rounds], ["epoch + 1 as the round"]
    rows_of: dict[tuple[str, ...], list[int]] = {}
    for row in range(len(table)):
        rows_of.setdefault(tuple(each[row] for each in labels.values()), []).append(row)
    runs: dict[frozenset[tuple[str, str]], ScoredRun] = {}
    for column in columns:
        metric, scale, reading = _reading(column, in_fractions)
        readings += reading
        may_repeat = counters[1:] == ["step"] and metric.startswith(TRAINING)  # The last batch of an epoch counts.
        for cells, rows in rows_of.items():
            if scored := _by_round(table, column, rows, rounds, may_repeat):
                values = (name_and_seed(column.run) if column.run else {}) | dict(zip(labels, cells, strict=True))
                run = runs.setdefault(frozenset(values.items()), ScoredRun(values))
                run.scores[metric] = scored if scale == 1 else {at: round(scale * scored[at], 10) for at in scored}
    if not runs:
        raise FileError(path, f"has no scores; its columns are {_listed(table.columns)}", "add a column `accuracy`")
    return ScoreTable([*runs.values()], list(dict.fromkeys(readings)))


def name_and_seed(name: str) -> dict[str, str]:
    """Split a path or the name of a run, such as `fedavg_seed1`, into `method` and `seed`."""
    seeds = _SEED.findall(name)
    return {"method": _SEED.sub("", name).strip(" _-") or name} | ({"seed": str(int(seeds[-1]))} if seeds else {})


def _first(table: Table, names: Sequence[str]) -> str | None:
    """Return the column with the first of these names that the table has, in any letter case."""
    return next((column for name in names for column in table.columns if fold(column) == fold(name)), None)


def _counters(table: Table) -> list[str]:
    """Return the column that counts the rounds, and then the one that counts them in another unit, if any."""
    path, column = table.origin.path, _first(table, _ROUNDS)
    if column is None:
        problem = f"has no column for the round; its columns are {_listed(table.columns)}"
        raise FileError(path, problem, "give one row per evaluation, with the columns `round` and `accuracy`")
    if fold(column) in ("epoch", "epochs") and any(each % 1 for each in table.numbers(column)):  # as in Hugging Face
        if steps := _first(table, _STEPS):
            return [steps, column]
        remedy = "add a column `round` or `step` with whole numbers, or keep only the rows of whole epochs"
        raise FileError(path, f"has fractions in {quote(column)}, which counts its rounds", remedy)
    return [column, "step"] if column == "epoch" and "step" in table else [column]  # as in Lightning


def _labels(table: Table, column: str, key: str) -> list[str]:
    """Return the values of a column that tells runs apart. Equal numbers get one spelling."""
    if key == "seed":
        return [*map(str, table.integers(column))]
    labels = table.labels(column)
    warn_of_similar(labels, table.origin.path, key)
    mark = table.origin.mark or numerals.decimal_mark(labels) or "."
    numbers = {text: numerals.parse(text, mark) for text in set(labels) if key != "method"}
    return [text if numbers.get(text) is None else f"{numbers[text]:.15g}" for text in labels]


def _score_columns(table: Table, columns: Sequence[str]) -> Iterator[_Column]:
    """Yield each column of scores. Only wandb names runs: `RUN - METRIC`."""
    seen: dict[tuple[str, str], str] = {}
    titles = [column.rpartition(" - ")[2] for column in columns]
    for column in columns:
        name, _, title = column.rpartition(" - ") if f"{column}__MIN" in table else ("", "", column)
        metric = _metric(f"train_{title}" if _is_of_training(title, titles) else title)
        if title.startswith("_") or title.endswith(("__MIN", "__MAX")):
            continue
        numbers = _numbers(table, column, is_required=metric.endswith((*_ACCURACIES, "loss")))
        if numbers is None:
            continue
        if (other := seen.setdefault((name, metric), column)) != column:
            problem = f"has the columns {quote(other)} and {quote(column)}, which both mean {metric}"
            raise FileError(table.origin.path, problem, "remove or rename one of them")
        yield _Column(column, name, metric, numbers)


def _is_of_training(title: str, titles: Sequence[str]) -> bool:
    """Return True if a column that does not name its samples stands beside held-out scores, as in Keras.

    Beside a training column of its metric, it is a test score.
    """
    metric = _metric(title)
    others = {_metric(other) for other in titles if _names_samples(other)}
    if _names_samples(title) or TRAINING + metric in others:
        return False
    like_keras = {each for each in (TRAINING, VALIDATION) for other in others if other.startswith(each)} == {VALIDATION}
    return metric in others or VALIDATION + metric in others or (like_keras and metric in (*_ACCURACIES, "loss"))


def _names_samples(title: str) -> bool:
    return bool(_HELD_OUT.search(title)) or _metric(title).startswith((TRAINING, VALIDATION))


def _metric(title: str) -> str:
    """Return kuiper's name for a column: `top_1` for `Test/Acc`, `validation_loss` for `val_loss`."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", title).lower()
    words = re.findall(r"[^\W_]+", re.sub(r"(?:top[\s_-]?|acc(?:uracy)?@)(\d)", r"top\1", spaced))
    if any(re.fullmatch(r"top\d+", word) for word in words):
        words = [word for word in words if word not in ("acc", "accuracy")]
    samples = [_SAMPLES[word] for word in words if word in _SAMPLES]
    rest = [_WORDS.get(word, word) for word in words if word not in _SAMPLES]
    return "_".join(filter(None, dict.fromkeys([*samples, *rest]))) or title


def _numbers(table: Table, column: str, is_required: bool) -> list[float | None] | None:
    """Return the values of a column, with NaN for those that are not finite; None for an optional column of text."""
    with suppress(FileError):
        return [*table.numbers(column)]
    if not is_required and any(map(is_text, table.columns[column])):
        return None
    texts = ["" if cell is None else str(cell).rstrip("% ") for cell in table.columns[column]]
    finite = ["" if _NOT_FINITE.fullmatch(text) else text for text in texts]
    numbers = Table(table.origin, {column: finite}, table.lines).numbers(column, missing=math.nan)
    rows = zip(numbers, texts, finite, strict=True)
    return [None if math.isnan(number) and text == kept else number for number, text, kept in rows]


def _refuse_methods_as_columns(path: Path, columns: Sequence[_Column]) -> None:
    """Refuse several columns of which none is named after a metric, since each may hold a method."""
    scores = [column for column in columns if not column.metric.startswith(TRAINING)]
    for name in (column.metric.removeprefix(VALIDATION) for column in scores):
        if name in BUILT_IN or ("_" not in name and (is_minimized(name) or is_maximized(name))):
            return
    if len(scores) > 1:
        problem = f"has the columns {_listed([column.name for column in scores])}, which may be methods or metrics"
        raise FileError(path, problem, "name each row's method in a column `method`, as in `method,round,accuracy`")


def _has_fractions(table: Table, columns: Sequence[_Column], methods: Sequence[str]) -> bool:
    """Return True if the accuracies of a table are fractions: none has a percent sign or exceeds 1."""
    highest: dict[str, float] = {}
    has_sign = False
    for column in (column for column in columns if column.metric.endswith(_ACCURACIES)):
        # Another accuracy, such as that of a backdoor, may well stay below 1%.
        names = [quote(column.name)] * (column.metric in ("top_1", f"{TRAINING}top_1", f"{VALIDATION}top_1"))
        has_sign |= "%" in column.name or any("%" in str(cell) for cell in table.columns[column.name])
        for row, number in enumerate(column.numbers):
            if number is None or math.isnan(number):
                continue
            if not 0 <= number <= 100:
                raise table.error(row, column.name, "but an accuracy lies between 0 and 100")
            for part in (methods[row] or column.run, *names):
                highest[part] = max(highest.get(part, 0), number)
    low = [] if has_sign else [part for part, number in highest.items() if 0 < number <= 1]
    if low and max(highest.values()) > 1:
        problem = f"has accuracies of at most 1 for {low[0]}, but not for others: it may mix fractions and percent"
        raise FileError(table.origin.path, problem, "use one unit; if all are percent, add `(%)` to the column's name")
    return bool(low)


def _reading(column: _Column, in_fractions: bool) -> tuple[str, float, list[str]]:
    """Return the metric of a column, the factor of its values, and how it is read unless its name says so."""
    title, metric = column.name.rpartition(" - ")[2], column.metric
    if traffic := _TRAFFIC.fullmatch(metric):
        return "bytes", _BYTES[traffic[1]], [f"{title} as the traffic up to each round"]
    if in_fractions and metric.endswith(_ACCURACIES):
        return metric, 100, [f"{title} as {metric}, in fractions of 1"]
    is_renamed = metric.endswith((*_ACCURACIES, "loss")) and title != metric and title != "accuracy"
    return metric, 1, [f"{title} as {metric}"] * is_renamed


def _by_round(
    table: Table, column: _Column, rows: Sequence[int], rounds: Sequence[int], may_repeat: bool
) -> dict[int, float]:
    """Return the values of a column in the rows of one run. A number takes the place of a NaN in its round."""
    found: dict[int, float] = {}
    first_rows: dict[int, int] = {}
    for row in rows:
        if (number := column.numbers[row]) is None:
            continue
        if math.isnan(number):
            found.setdefault(rounds[row], number)
        elif first_rows.setdefault(rounds[row], row) == row or may_repeat:
            found[rounds[row]] = number
        else:
            raise _repeated(table, first_rows[rounds[row]], row, rounds[row])
    return found


def _repeated(table: Table, first: int, second: int, step: int) -> FileError:
    """Return the error for two rows of one run and round."""
    differing = [name for name, cells in table.columns.items() if cells[first] != cells[second]]
    problem = f"has round {step} again, as {table.location(first)} does"
    problem += f"; the rows differ in {_listed(differing)}" if differing else ""
    remedy = "keep one row per round; a column that tells runs apart is `seed`, `method`, or named by `report --rows`"
    return FileError(table.location(second), problem, remedy)


def _listed(names: Collection[str]) -> str:
    return ", ".join(map(quote, [*names][:8])) + (", ..." if len(names) > 8 else "")
