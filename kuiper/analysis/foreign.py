"""Results that another program wrote to a table or a pickle, as the configurations and evaluations of runs.

A table can hold several runs. Each has a path below the file, such as `theirs.csv/method=FedAvgM&seed=1`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

from kuiper.analysis.labels import FOREIGN, NEUTRAL, show
from kuiper.errors import RecordError
from kuiper.files.messages import FileError
from kuiper.files.score_tables import ScoreTable, name_and_seed, read_scores
from kuiper.files.table import SUFFIXES
from kuiper.files.text import suffix
from kuiper.results.display_names import METHOD

_NOT_SCORES = ("round", "clock", "train_clock", "wall", "wall_time", "worst", "bytes", "bytes_in", "bytes_out")


def is_table(path: Path) -> bool:
    """Return True for a file that is read as a table of scores."""
    return suffix(path) in SUFFIXES and path.is_file()


def run_paths(table: Path, settings: Collection[str] = ()) -> list[Path]:
    """Return the path of each run of a table, in which the columns with these names are settings."""
    return [table / urlencode(run.values) for run in _read(table, settings).runs]


def table_run(path: Path) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Return the configuration and the evaluations of one of the `run_paths`."""
    values = dict(parse_qsl(path.name))
    table = _read(path.parent, [key for key in values if key not in (METHOD, "seed")])
    scores = next(run.scores for run in table.runs if run.values == values)
    evaluations: list[dict[str, Any]] = []
    for step, each in sorted(scores.items()):
        traffic = {"bytes_in": 0, "bytes_out": each["bytes"]} if "bytes" in each else {}
        evaluations.append({"round": step, **traffic, **{key: each[key] for key in each if key not in _NOT_SCORES}})
    moved = [each["bytes_out"] for each in evaluations if "bytes_out" in each]
    if any(later <= earlier for earlier, later in pairwise(moved)):
        raise RecordError(f"{path.parent}: bytes does not grow in each round", "give the bytes moved up to each round")
    return foreign_config(path.parent, values, max(scores), table.readings), evaluations


def is_cut_short(path: Path) -> bool:
    """Return True if a run of a table ends over a tenth before another seed, as one does that crashed or diverged."""
    values = dict(parse_qsl(path.name))
    runs = _read(path.parent, [key for key in values if key not in (METHOD, "seed")]).runs
    ends = {
        run.values.get("seed"): max(run.scores) for run in runs if run.values | {"seed": ""} == values | {"seed": ""}
    }
    return ends[values.get("seed")] < 0.9 * max(ends.values())


def foreign_config(file: Path, values: Mapping[str, str], rounds: int, readings: Sequence[str] = ()) -> dict[str, Any]:
    """Return the configuration of a run of which only its values on some axes are known."""
    about = {"file": str(file), "values": {key: values[key] for key in values if key != "seed"}, "readings": readings}
    seed = {"seed": int(values["seed"])} if "seed" in values else {}
    return {"job": {"job_name": values[METHOD], "run_id": "", FOREIGN: about}, "conf": {"rounds": rounds, **seed}}


def pickle_configs(headers: Mapping[Path, Mapping[str, Any]]) -> dict[Path, dict[str, Any]]:
    """Return a `foreign_config` for each pickle of Oort or FedScale, given the job_conf that its header makes.

    Files with equal headers are seeds of a method if their paths differ only in a final count, or after `seed`.
    The method is named after its algorithm and selector, or after its file if another method has the same.
    """
    methods: dict[tuple[str, str], str] = {}
    found, counted = {}, _counted(headers)
    for path, conf in headers.items():
        values = name_and_seed(str(path)) | counted.get(path, {})
        choices = {key: show(conf[key]) for key in ("algorithm", "selector")}
        name = ", ".join(text for key, text in choices.items() if text not in ("none", NEUTRAL.get(key)))
        methods[values[METHOD], show(conf["model"]) + name] = name
        found[path] = values, show(conf["model"]) + name
    configs = {}
    for path, (values, header) in found.items():
        name, stem = methods[values[METHOD], header], Path(values[METHOD])
        if not name or [*methods.values()].count(name) > 1:
            name = (stem if stem.name.endswith("_perf") else Path(stem.name)).as_posix()
        dataset = show(headers[path]["dataset"]).replace("openImg", "openimage")
        values = values | {METHOD: name} | ({} if dataset == "none" else {"dataset": dataset})
        readings = ["the number in its name as the seed"] * (path in counted)
        configs[path] = foreign_config(path, values, headers[path]["rounds"], readings)
    return configs


def _counted(paths: Iterable[Path]) -> dict[Path, dict[str, str]]:
    """Return the stem and the seed of the paths that end in 1, 2, 3 or 0, 1, 2. Other numbers may be settings."""
    by_stem: dict[str, dict[int, Path]] = {}
    for path in paths:
        if numbered := re.fullmatch(r"(.*?[^\d.])(\d+)", str(path)):
            by_stem.setdefault(numbered[1], {})[int(numbered[2])] = path
    return {
        path: {METHOD: stem, "seed": str(number)}
        for stem, files in by_stem.items()
        if len(files) > 1 and min(files) <= 1 and max(files) - min(files) == len(files) - 1
        for number, path in files.items()
    }


def _read(table: Path, settings: Collection[str]) -> ScoreTable:
    status = table.stat()
    try:
        return _read_version(table, tuple(settings), (status.st_mtime_ns, status.st_size))
    except FileError as error:
        raise RecordError(error.message, error.remedy) from error


@lru_cache(8)
def _read_version(table: Path, settings: tuple[str, ...], version: tuple[int, int]) -> ScoreTable:
    return read_scores(table, settings)
