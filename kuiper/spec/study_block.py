"""Reader of the `study:` block, and of a list of seeds, which is the smallest study."""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from kuiper._base.score.names import named_metric
from kuiper.spec import schema, study_methods
from kuiper.spec.launcher_block import Reader
from kuiper.spec.schema import STUDY, TUNE
from kuiper.spec.source import ARGUMENT, OVERRIDES, KeyPath
from kuiper.spec.study import MAX_CELLS, Axis, Study, laid, matches
from kuiper.spec.study_search import read_tune_on, with_search

BLOCK = "study"


def read(reader: Reader, block: Mapping[str, Any], job_conf: dict[str, Any], groups: Path) -> Study | None:
    """Read the study of a spec; None where there is none.

    A list of seeds in job_conf becomes its last axis. An option for a key that is an axis takes the axis out;
    options for only some keys of an axis choose among its values.
    """
    known = reader.table((BLOCK,), STUDY, dict(block))
    axes = [axis for key, values in known["grid"].items() if (axis := _axis(reader, {key: values}, ("grid",)))]
    for index, item in enumerate(known["together"]):
        if not isinstance(item, dict) or not item:
            message = f"is {schema.shown(item)}, and must be keys with lists of values"
            reader.problem((BLOCK, "together", index), message, "write {num_byzantine: [2, 4], f: [2, 4]}")
        elif axis := _axis(reader, item, ("together", index)):
            axes.append(axis)
    fixed = {key: job_conf.get(key) for axis in axes if _fixed(reader, axis) for key in axis.values}
    given, axes = len(axes), [axis for axis in axes if not _fixed(reader, axis)]
    only = {key: value for axis in axes for key, value in _chosen(reader, axis, job_conf).items()}
    if isinstance(job_conf.get("seed"), list) and (axis := _seeds(reader, job_conf)):
        axes.append(axis)
    _report_twice(reader, axes)
    _drop_replaced(reader, axes, job_conf, groups)
    if known["methods"]:
        if (methods := study_methods.read(reader, known["methods"], axes, job_conf, groups)) is None:
            return None
        axes.insert(0, methods)
        only |= study_methods.selected(reader, methods, job_conf)
    axes.sort(key=lambda axis: "seed" in axis.values)  # last: runs of one configuration are neighbours
    if not axes and not known["search"]:
        if block and not given and not reader.document.problems:
            reader.problem((BLOCK,), "has no grid", "add what to compare: `grid: {aggregator: [median, multi_krum]}`")
        return None
    study = Study(tuple(axes), only=only, file_values=reader.document.file_values)
    if study.size > MAX_CELLS:
        lengths = " x ".join(f"{len(axis)} {'+'.join(axis.values)}" for axis in axes)
        longest = max(axes, key=len)
        reader.problem(
            next(iter(longest.origin.values())),
            f"makes a study of {study.size:,} jobs ({lengths}), and it may have {MAX_CELLS:,}",
            f"cut its {len(longest)} values, or make several studies",
        )
        return None
    narrowed = _narrowed(reader, study, known, fixed)
    if narrowed and known["search"]:
        narrowed = with_search(reader, narrowed, known["search"], job_conf, partial(_overridden, reader))
    return narrowed if narrowed and narrowed.axes else None


def _narrowed(reader: Reader, study: Study, known: Mapping[str, Any], fixed: Mapping[str, Any]) -> Study | None:
    """Return the study without what is excluded, with its choice.

    Args:
        fixed: values of the axes that options have taken out.
    """
    exclude = []
    for index, rule in enumerate(known["exclude"]):
        at = (BLOCK, "exclude", index)
        unknown = [key for key in rule if key not in (*study.keys, *fixed)] if isinstance(rule, dict) else []
        if not isinstance(rule, dict) or not rule:
            reader.problem(at, f"is {schema.shown(rule)}, and must be keys with their values", "write {attack: none}")
        elif unknown:
            message = f"names {unknown[0]}, which is no key of this study"
            reader.problem(at, message, schema.nearest(unknown[0], study.keys))
        elif taken_out := {key: rule[key] for key in rule if key in fixed}:
            if matches(taken_out, fixed):
                exclude.append({key: rule[key] for key in rule if key not in fixed})
        elif not study.excluding(rule):
            shown = ", ".join(f"{key}: {schema.shown(value)}" for key, value in rule.items())
            reader.problem(at, f"leaves nothing out: no job has {shown}", "write values as they stand in the grid")
        else:
            exclude.append(rule)
    tune = reader.table((BLOCK, "tune"), TUNE, known["tune"]) if known["tune"] else None
    if tune and tune["by"] is not None and named_metric(tune["by"]) is None:
        message = f"is {schema.shown(tune['by'])}, and must name one metric"
        reader.problem((BLOCK, "tune", "by"), message, "write validation_f1, or {validation_fid: min}")
    if tune and tune["worst_over"] in fixed:
        tune["worst_over"] = None
    if tune and tune["over"] in fixed:
        tune = None
    for name in ("over", "worst_over"):
        key = (tune or {}).get(name)
        if key is not None and key not in study.keys:
            remedy = schema.nearest(key, study.keys)
            reader.problem((BLOCK, "tune", name), f"is {key!r}, which is no key of this study", remedy)
        elif key == "seed":
            remedy = "name a setting: means over the seeds are compared"
            reader.problem((BLOCK, "tune", name), "is 'seed', and a seed is nothing to choose", remedy)
    if tune and tune["over"] == tune["worst_over"]:
        remedy = "name another key, such as attack, or leave worst_over out"
        reader.problem((BLOCK, "tune", "worst_over"), f"is {tune['over']!r}, as `over` is", remedy)
    if tune and (given := tune.pop("tune_on")):
        tune["tune_on"] = read_tune_on(reader, study, given, partial(_overridden, reader), (BLOCK, "tune"))
        if tune["over"] in given:
            reader.problem(
                (BLOCK, "tune", "tune_on"), f"names {tune['over']}, as `over` does", "shorten its list instead"
            )
    narrowed = replace(
        study, exclude=tuple(exclude), tune=tune, parallel=known["parallel"], on_workers=known["on_workers"]
    )
    if not narrowed.cells:
        reader.problem((BLOCK, "exclude"), "leaves no job of the study", "exclude less")
        return None
    return narrowed


def _axis(reader: Reader, values: Mapping[str, Any], at: KeyPath) -> Axis | None:
    """Return an axis of these lists; None if something is wrong with them."""
    here = (BLOCK, *at)
    for key, each in values.items():
        if not isinstance(each, list) or not each:
            message = f"is {schema.shown(each)}, and must be a list of values"
            reader.problem((*here, key), message, f"write `{key}: [...]`; a single value belongs in job_conf")
            return None
        comparable = each if len(each) <= MAX_CELLS else []  # a longer axis is refused for its size
        twice = [value for index, value in enumerate(comparable) if each.index(value) < index]
        if twice and len(values) == 1:
            reader.problem((*here, key), f"has {schema.shown(twice[0])} twice", "keep one of the two")
            return None
    lengths = {key: len(each) for key, each in values.items()}
    if len(set(lengths.values())) > 1:
        said = ", ".join(f"{key} has {count}" for key, count in lengths.items())
        reader.problem(here, f"has lists of different lengths: {said}", "give each as many values")
        return None
    return Axis(dict(values), {key: (*here, key) for key in values})


def _fixed(reader: Reader, axis: Axis) -> bool:
    """Tell if options set all keys of an axis, which then have those values in every job."""
    return all(_overridden(reader, key) for key in axis.values)


def _overridden(reader: Reader, key: str) -> bool:
    return reader.document.locations.get(("job_conf", key), "").startswith(OVERRIDES)


def _chosen(reader: Reader, axis: Axis, job_conf: Mapping[str, Any]) -> dict[str, list[Any]]:
    """Return {key: [value]} of the keys of an axis that options set; {}, and a problem, if it lacks these values."""
    chosen = {key: [job_conf.get(key)] for key in axis.values if _overridden(reader, key)}
    if any(matches(chosen, {key: axis.values[key][index] for key in chosen}) for index in range(len(axis))):
        return chosen
    others = " and ".join(key for key in axis.values if key not in chosen)
    shown = ", ".join(f"{key}: {schema.shown(value)}" for key, [value] in chosen.items())
    reader.problem(
        ("job_conf", next(iter(chosen))),
        f"advances together with {others}, and no job of the study has {shown}",
        f"give values that stand in study.together, or set {others} with -o as well",
    )
    return {}


def _drop_replaced(reader: Reader, axes: list[Axis], job_conf: Mapping[str, Any], groups: Path) -> None:
    """Remove from the values of the axes each parameter that an argument or another axis sets, so no label shows it."""
    keys = [key for key in job_conf if reader.document.location("job_conf", key).startswith(ARGUMENT)]
    lists = {key: values for axis in axes for key, values in axis.values.items() if isinstance(values, list)}
    for key in lists.keys() - reader.document.file_values.keys():
        if replaced := {other: None for other in (*keys, *lists) if other.startswith(f"{key}.")}:
            lists[key][:] = [laid({key: value}, replaced, groups).get(key, value) for value in lists[key]]


def _seeds(reader: Reader, job_conf: dict[str, Any]) -> Axis | None:
    """Take the list of seeds out of job_conf; None, and a problem, if it is wrong."""
    at, values = ("job_conf", "seed"), job_conf.pop("seed")
    wrong = schema.check(replace(schema.VALUES["seed"], kind="list", items="int"), values)[1]
    if not wrong and not values:
        wrong = "is an empty list: there is nothing to run"
    if not wrong and len(set(values)) < len(values):
        wrong = f"is {schema.shown(values)}, which names a seed twice"
    if wrong:
        reader.problem(at, wrong, "write `seed: [1, 2, 3]` for a job with each, or one whole number")
        return None
    return Axis({"seed": list(values)}, {"seed": at})


def _report_twice(reader: Reader, axes: list[Axis]) -> None:
    """Report keys that are in two axes, and take the later axis out."""
    first: dict[str, KeyPath] = {}
    for axis in list(axes):
        for key, at in axis.origin.items():
            if key in first:
                location = reader.document.location(*first[key])
                reader.problem(at, f"is a key of the study twice; first at {location}", "keep one of the two")
                axes.remove(axis)
                break
            first[key] = at
