"""Results that another program wrote to a table or a pickle, as runs whose settings are unknown."""

import math
import os
import re
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise, takewhile
from pathlib import Path
from typing import Any

from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import TRAINING_LOSS
from kuiper.analysis.cells import SEED
from kuiper.analysis.labels import NEUTRAL, show
from kuiper.analysis.measures import NO_SCORES, describe, series
from kuiper.analysis.runs import Run
from kuiper.errors import RecordError
from kuiper.files.messages import FileError
from kuiper.files.score_columns import BYTES
from kuiper.files.score_tables import name_and_seed, read_scores
from kuiper.files.table import SUFFIXES
from kuiper.files.text import suffix
from kuiper.results.display_names import METHOD


@dataclass(frozen=True)
class ForeignResult:
    """One run in another program's file.

    Attributes:
        cell: its method, and its seed and its values on other axes as far as they are known.
        rows: the round and the numbers of each row, in order.
        readings: how the file was read, such as `test_acc as top_1`.
        metrics: kuiper's name for each column that was read.
    """

    file: Path
    cell: Mapping[str, str]
    rows: Sequence[dict[str, Any]]
    readings: Sequence[str]
    metrics: Mapping[str, str] = field(default_factory=dict)

    def run(self, primary: Score, metric: str | None = None) -> ForeignRun:
        """Return the run with this primary metric. Its values are those of `metric`, if that is given."""
        evaluations = tuple(row for row in self.rows if primary.name in row)
        if not evaluations:
            known = dict.fromkeys(name for row in self.rows for name in row if name not in NO_SCORES)
            raise RecordError(
                f"{self.file} has no {primary.label} of {self.cell[METHOD]}, only {', '.join(known) or 'rounds'}",
                f"name its column {'test_acc' if primary == ACCURACY else primary.name}",
            )
        found = series(metric or primary.name, primary, self.rows, ())
        shown = [row for row in self.rows if found.score.name in row]
        clock, moved = (tuple(row[key] for row in shown if key in row) for key in ("clock", "bytes_out"))
        watched = (primary.name, "loss", TRAINING_LOSS)
        broken = (row["round"] for row in self.rows if not all(math.isfinite(row.get(name, 0)) for name in watched))
        return ForeignRun(
            label=", ".join(value for axis, value in self.cell.items() if axis != SEED),
            folder=self.file,
            config={"job": {}, "conf": {}},
            rounds=found.rounds,
            clock=clock,
            train_clock=clock,
            score=found.score,
            measured=found.label,
            values=found.values,
            worst=(),
            loss=tuple(row.get("loss", math.nan) for row in evaluations),
            moved=moved if len(moved) == len(shown) else (),
            bytes=int(max(moved, default=0)),
            virtual=True,
            unit="round",
            diverged=next(broken, None),
            evaluations=evaluations,
            is_primary=found.score == primary,
            _primary=primary,
            result=self,
        )


@dataclass(frozen=True, kw_only=True)
class ForeignRun(Run):
    """A run of another program. Its `folder` is the file, which may hold other runs too, and its `config` is empty."""

    result: ForeignResult

    @property
    def is_foreign(self) -> bool:
        return True

    @property
    def key(self) -> Hashable:
        return self.folder, frozenset(self.result.cell.items())

    @property
    def name(self) -> str:
        return self.result.cell[METHOD]

    @property
    def seed(self) -> int | None:
        return int(self.result.cell[SEED]) if SEED in self.result.cell else None

    def measuring(self, metric: str | None, primary: Score) -> Run:
        return self.result.run(primary, metric)


def is_table(path: Path) -> bool:
    """Return True for a file that is read as a table of scores."""
    return suffix(path) in SUFFIXES and path.is_file()


def table_runs(
    files: Sequence[Path], settings: Collection[str] = (), values: Sequence[str] = ()
) -> list[list[ForeignRun]]:
    """Return the runs of each table. See `read_scores` for the other arguments."""
    named = _named_by_path({file: os.path.relpath(file.with_suffix("")) for file in files})
    found = []
    for file in files:
        try:
            table = read_scores(file, settings, values)
        except FileError as error:
            raise RecordError(error.message, error.remedy) from error
        results = [
            ForeignResult(file, named[file] | run.values, _rows(run.scores), table.readings, table.metrics)
            for run in table.runs
        ]
        primary = describe(next(iter(table.metrics.values())), ACCURACY)[0]
        found.append([result.run(primary) for result in results])
    return found


def metric_named(runs: Iterable[Run], name: str) -> str:
    """Return kuiper's name for a column of the runs' tables, such as `loss` for `test_loss`. Other names stay."""
    tables = [run.result.metrics for run in runs if isinstance(run, ForeignRun)]
    if any(name in metrics.values() for metrics in tables):
        return name
    return next((metrics[name] for metrics in tables if name in metrics), name)


def _rows(scores: Mapping[str, Mapping[int, float]]) -> list[dict[str, Any]]:
    """Return the numbers of each round. NaN is kept only at the end, if it lasts longer than any gap before."""
    rows: dict[int, dict[str, Any]] = {}
    for name in (name for name in scores if name != BYTES):
        values = sorted(scores[name].items())
        finite = [index for index, (_, value) in enumerate(values) if not math.isnan(value)]
        *gaps, last = (after - before - 1 for before, after in pairwise([-1, *finite, len(values)]))
        kept = [values[index] for index in finite] + (values[-last:] if last > max(gaps, default=0) else [])
        for step, value in kept:
            rows.setdefault(step, {"round": step})[name] = value
    for step, count in scores.get(BYTES, {}).items():
        if not math.isnan(count):
            rows.setdefault(step, {"round": step})["bytes_out"] = count
    return [rows[step] for step in sorted(rows)]


def pickle_runs(pickles: Sequence[Run]) -> list[ForeignRun]:
    """Return the runs in pickles of Oort or FedScale as methods.

    Files with equal headers are seeds of a method if their paths differ only in a final count, or after `seed`.
    The method is named after its algorithm and selector, or after its path if another method has the same.
    """
    paths = {run.folder: os.path.relpath(run.folder) for run in pickles}
    counted = _counted(paths)
    named = _named_by_path(paths | counted)
    choices = {run.folder: _choices(run.config["conf"]) for run in pickles}
    methods = {(named[run.folder][METHOD], show(run.config["conf"]["model"]), choices[run.folder]) for run in pickles}
    found = []
    for run in pickles:
        cell, name = named[run.folder], choices[run.folder]
        if name and sum(name == other for _, _, other in methods) == 1:
            cell[METHOD] = name
        if (dataset := show(run.config["conf"]["dataset"])) != "none":
            cell["dataset"] = dataset.replace("openImg", "openimage")
        readings = ["the number in its name as the seed"] * (run.folder in counted)
        found.append(ForeignResult(run.folder, cell, run.evaluations, readings).run(run.score))
    return found


def _choices(conf: Mapping[str, Any]) -> str:
    texts = {key: show(conf[key]) for key in ("algorithm", "selector")}
    return ", ".join(text for key, text in texts.items() if text not in ("none", NEUTRAL.get(key)))


def _counted(paths: Mapping[Path, str]) -> dict[Path, str]:
    """Rewrite the paths that end in 1, 2, 3 or 0, 1, 2 with that number as their seed. Others may be settings."""
    by_stem: dict[str, dict[int, Path]] = {}
    for file, path in paths.items():
        if (numbered := re.fullmatch(r"(.*?[^\d.])(\d+)", path)) and SEED not in name_and_seed(file.name):
            by_stem.setdefault(numbered[1], {})[int(numbered[2])] = file
    return {
        file: f"{stem}_seed{number}"
        for stem, files in by_stem.items()
        if len(files) > 1 and min(files) <= 1 and max(files) - min(files) == len(files) - 1
        for number, file in files.items()
    }


def _named_by_path(paths: Mapping[Path, str]) -> dict[Path, dict[str, str]]:
    """Return the method and the seed of each file. Its whole path without the seed identifies the method.

    The name is the last part of that path. If methods share it, the name is the parts in which they differ.
    """
    found = {file: name_and_seed(path) for file, path in paths.items()}
    methods = {Path(values[METHOD]).parts for values in found.values()}
    tail = _shared(parts[::-1] for parts in methods)
    for values in found.values():
        parts = Path(values[METHOD]).parts
        head = _shared(other for other in methods if other[-1:] == parts[-1:])
        values[METHOD] = "/".join(parts[head : len(parts) - tail] or parts[-1:]).strip(" _-")
    return found


def _shared(paths: Iterable[Sequence[str]]) -> int:
    """Return the number of leading parts that are equal in all paths."""
    return len([*takewhile(lambda parts: len(set(parts)) == 1, zip(*paths, strict=False))])
