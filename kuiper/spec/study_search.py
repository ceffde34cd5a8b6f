"""Reader of `study.search`: the ranges, and the candidates that are drawn from them."""

import math
import sys
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from kuiper._base.score.names import TUNING_COSTS, named_metric
from kuiper.spec import schema
from kuiper.spec.job_conf import LENGTHS
from kuiper.spec.launcher_block import Reader
from kuiper.spec.source import KeyPath
from kuiper.spec.study import MAX_CELLS, Axis, Search, Study, matches

AT = ("study", "search")
SCALES = ("log", "uniform", "int")
COMMON = (*LENGTHS, "eval_interval", "validation", "primary_metric")
"""Keys that decide when and on what a candidate is scored, so all candidates share them."""
DIGITS = 3
"""Significant digits of a drawn number, which becomes part of a job's name."""
DRAWS = 50
"""Draws per trial after which a space counts as exhausted."""


def with_search(
    reader: Reader, study: Study, given: Mapping[str, Any], job_conf: Mapping[str, Any], is_fixed: Callable[[str], bool]
) -> Study:
    """Return the study with one more axis, the candidates. It is unchanged if the block has a problem.

    Args:
        is_fixed: tells if an option has set a key of job_conf, which takes it out of the space.
    """
    before = len(reader.document.problems)
    if given.get("halving") is not None:
        reader.problem((*AT, "halving"), "is not supported", "write `race: true` in its place")
    known = reader.table(AT, schema.SEARCH, {key: value for key, value in given.items() if key != "halving"})
    space = {key: values for key, values in (known["space"] or {}).items() if not is_fixed(key)}
    if known["space"] == {}:
        reader.problem((*AT, "space"), "is empty", "write `space: {optimizer.lr: {log: [0.001, 1]}}`")
    for key, values in space.items():
        _check_range(reader, study, key, values)
    worst_over = known["worst_over"]
    if worst_over and worst_over not in study.keys and is_fixed(worst_over):
        worst_over = None
    _check_ranking(reader, study, known["by"], worst_over)
    tune_on = read_tune_on(reader, study, known["tune_on"], is_fixed, AT)
    if (size := study.size * known["trials"]) > MAX_CELLS:
        message = f"makes a study of {size:,} jobs, and it may have {MAX_CELLS:,}"
        reader.problem((*AT, "trials"), message, "lower it, or make several studies")
    if not space or len(reader.document.problems) > before:
        return study
    candidates = propose(space, known["trials"], known["seed"])
    if "trials" in given and len(candidates) < known["trials"]:
        reader.notes.append(f"study.search.space gives {len(candidates)} distinct candidates, not {known['trials']}")
    length = _common_length(study, job_conf)
    repeated = zipped_with(study, "seed", worst_over)
    averaged = [key for key in zipped_with(study, *tune_on) if key not in repeated]
    methods = [key for key in study.keys if key not in (*repeated, *averaged)]
    search = Search(space, candidates, known["seed"], known["by"], worst_over, methods, length)
    search = replace(search, race=known["race"], tune_on=tune_on, averaged=averaged)
    drawn = Axis({key: [one[key] for one in candidates] for key in space}, {key: (*AT, "space", key) for key in space})
    axes = sorted((*study.axes, replace(drawn, drawn=True)), key=lambda axis: "seed" in axis.values)
    return replace(study, axes=tuple(axes), search=search)


def zipped_with(study: Study, *keys: str | None) -> list[str]:
    """Return all keys of the axes that have one of these keys."""
    return [key for axis in study.axes if axis.values.keys() & set(keys) for key in axis.values]


def read_tune_on(
    reader: Reader, study: Study, given: Mapping[str, Any] | None, is_fixed: Callable[[str], bool], block: KeyPath
) -> dict[str, list[str]]:
    """Return the labels of the values that each key of a block's `tune_on` selects. Values match as in `exclude`."""
    chosen = {key: value for key, value in (given or {}).items() if key in study.keys or not is_fixed(key)}
    return {key: _tuning_labels(reader, study, key, each, (*block, "tune_on", key)) for key, each in chosen.items()}


def _tuning_labels(reader: Reader, study: Study, key: str, wanted: Any, at: KeyPath) -> list[str]:
    if key not in study.keys:
        reader.problem(at, "is no key of the grid", schema.nearest(key, study.keys))
        return []
    values = {cell.labels[key]: cell.values[key] for cell in study.cells}
    for one in wanted if isinstance(wanted, list) and wanted and wanted not in values.values() else [wanted]:
        if not any(matches({key: [one]}, {key: value}) for value in values.values()):
            remedy = f"choose among {', '.join(map(schema.shown, values.values()))}"
            reader.problem(at, f"names {schema.shown(one)}, which no job of the study has", remedy)
    return [label for label, value in values.items() if matches({key: wanted}, {key: value})]


def propose(space: Mapping[str, Any], trials: int, seed: int) -> list[dict[str, Any]]:
    """Draw distinct candidates from a scrambled Sobol sequence; fewer than `trials` if the space has no more.

    No result enters a proposal, so the candidates depend only on the arguments. More trials extend the list.
    """
    from scipy.stats import qmc  # Only a search pays for this import.

    keys, wanted = sorted(space), int(min(trials, math.prod(map(_size, space.values()))))
    points = qmc.Sobol(len(keys), seed=seed).random_base2(math.ceil(math.log2(DRAWS * wanted)))  # `rng=` gives others
    found: dict[str, dict[str, Any]] = {}
    for point in points[: DRAWS * wanted]:
        candidate = {key: _draw(space[key], float(fraction)) for key, fraction in zip(keys, point, strict=True)}
        found.setdefault(repr(candidate), candidate)
        if len(found) == wanted:
            break
    return list(found.values())


def _size(values: Any) -> float:
    if isinstance(values, list):
        return len(values)
    return values["int"][1] - values["int"][0] + 1.0 if "int" in values else math.inf


def _draw(values: Any, fraction: float) -> Any:
    """Return the value at a fraction, from 0 and below 1, of a list or a range."""
    if isinstance(values, list):
        return values[int(fraction * len(values))]
    [(scale, (low, high))] = values.items()
    if scale == "int":
        return low + int(fraction * (high - low + 1))
    if scale == "log":
        value = math.exp(math.log(low) + fraction * (math.log(high) - math.log(low)))
    else:
        value = low + fraction * (high - low)
    digits = DIGITS + max(0, int(math.log10(max(abs(low), abs(high)) / (high - low))))  # more in a narrow range
    return float(min(high, max(low, float(f"{value:.{digits}g}"))))


def _common_length(study: Study, job_conf: Mapping[str, Any]) -> int | None:
    """Return the steps or rounds of every run; None if the grid varies them, or the spec gives no such number."""
    length = job_conf.get("steps") or job_conf.get("rounds")
    return length if type(length) is int and not any(key in LENGTHS for key in study.conf_keys) else None


def _check_range(reader: Reader, study: Study, key: str, values: Any) -> None:
    at, said = (*AT, "space", key), f"is {schema.shown(values)}"
    scale, ends = next(iter(values.items())) if isinstance(values, dict) and len(values) == 1 else (None, None)
    kinds = (int,) if scale == "int" else (int, float)
    if key in study.keys:
        reader.problem(at, "is also a key of the grid", "keep one of the two")
    elif key in ("seed", *COMMON):
        reader.problem(at, "cannot be searched: all candidates are scored alike", "set it in job_conf")
    elif isinstance(values, list):
        if not values or any(values.index(value) < index for index, value in enumerate(values)):
            reader.problem(at, f"{said}, and must list distinct values", "write [0, 0.9, 0.99]")
    elif scale not in SCALES or not isinstance(ends, list) or len(ends) != 2:
        remedy = "write [a, b, c], {log: [low, high]}, {uniform: [low, high]} or {int: [low, high]}"
        reader.problem(at, f"{said}, and must be a list of values or a range", remedy)
    elif not all(type(end) in kinds for end in ends) or not ends[0] < ends[1]:
        numbers = "whole numbers" if scale == "int" else "numbers"
        reader.problem(at, f"{said}, and needs two {numbers}, the lower first", f"write {{{scale}: [1, 10]}}")
    elif max(map(abs, ends)) > sys.float_info.max or ends[1] - ends[0] > sys.float_info.max:
        reader.problem(at, f"{said}, which is beyond the range of floating-point numbers", "narrow it")
    elif scale == "log" and ends[0] <= 0:
        reader.problem(at, f"{said}, and a log range must lie above 0", "raise the lower end, or write `uniform`")


def _check_ranking(reader: Reader, study: Study, by: Any, worst_over: str | None) -> None:
    named = named_metric(by)
    if by is not None and (named is None or not (named[0].startswith("validation_") or named[0] in TUNING_COSTS)):
        message = f"is {schema.shown(by)}, and must name one validation metric: the test set must not decide"
        reader.problem((*AT, "by"), message, "write validation_top_1, {validation_fid: min} or time_to_target")
    if worst_over == "seed":
        remedy = "name a setting such as attack: means over the seeds are compared"
        reader.problem((*AT, "worst_over"), "is 'seed'", remedy)
    elif worst_over and worst_over not in study.keys:
        message = f"is {worst_over!r}, which is no key of the grid"
        reader.problem((*AT, "worst_over"), message, schema.nearest(worst_over, study.keys))
    if study.tune:
        reader.problem(AT, "and study.tune exclude each other", f"move {study.tune['over']} into its space")
