"""The `study` and `job_conf` of an artifact's spec, which must repeat its runs without options.

A run records both as they were submitted. Later, `resume` may extend it, or another grid may reuse it.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from kuiper.artifact.records import RunRecords, some
from kuiper.cluster.files import read_json
from kuiper.cluster.runs.studies import StudyRecord
from kuiper.results.corrections.rules import rules_of
from kuiper.results.display_names import METHOD
from kuiper.spec import source
from kuiper.spec.job_conf import LENGTHS
from kuiper.spec.study import Axis, Study, combined, laid, matches, short_values

ENVIRONMENT = "${oc.env:"


def experiment_of(runs: Sequence[RunRecords], record: StudyRecord | None) -> dict[str, Any]:
    """Return the two blocks for some runs, the newest first.

    Args:
        record: that of their study; None for one run.
    """
    written, newest = _submitted(runs[0]), runs[0].job
    axes = record.axes if record else {key: [text] for key, text in newest.cell.items()}
    first_cell = (read_json(newest.paths.setup) or {}).get("cell", newest.cell)  # A retry may be of another study.
    former_axes = [key for key in first_cell if key not in axes]
    if record and record.experiment:
        written, former_axes = dict(source.parse(record.experiment, record.name).data), []
    methods = (written["study"] or {}).get("methods") or {}
    known, groups = axis_values(runs, record), newest.project.folder / "groups"
    lay = partial(combined, folder=groups, rules=rules_of(runs[0].config))
    conf = _written_conf(written["job_conf"], runs, groups)
    if methods:
        conf.pop(METHOD, None)  # An override has selected some.
    for key in former_axes:
        label = first_cell[key]
        conf = lay(conf, methods[label] if key == METHOD and methods else {key: known[key, label]})
    conf = _with_later_edits(conf, runs)
    study = _study(written["study"] or {}, record or StudyRecord("", axes, cells={"": newest.cell}), known)
    if methods and METHOD in axes:
        study["methods"] = _methods({name: methods[name] for name in study["grid"].pop(METHOD)}, runs, record)
    elif methods:
        del study["methods"]
    for key in [key for key in conf if key not in axes and key.partition(".")[0] in axes]:
        if _shared(runs, key, ...) == conf[key]:  # A choice in the grid drops a parameter, unless that was an argument.
            study.setdefault("grid", {})[key] = [conf.pop(key)]
    values = {key: [known.get((key, label)) for label in labels] for key, labels in axes.items()}
    return {"study": study if axes else None, "job_conf": _without_unused(conf, values, lay, groups)}


def _written_conf(written: Mapping[str, Any], runs: Sequence[RunRecords], groups: Path) -> dict[str, Any]:
    """Return the submitted job_conf with its dotted keys applied, and without variables or a list of seeds."""
    conf: dict[str, Any] = {}
    for key, value in without_variables(written, runs).items():
        conf = laid(conf, {key: value}, groups) if "." in key else conf | {key: value}  # Only options may repeat a key.
    if isinstance(conf.get("seed"), list):
        del conf["seed"]
    return conf


def _methods(written: Mapping[str, Any], runs: Sequence[RunRecords], record: StudyRecord | None) -> dict[str, Any]:
    """Return the settings of methods, each with the values that the variables had in its own runs."""
    of_method = {run: cell_of(run, record)[METHOD] for run in runs}
    return {
        name: without_variables(settings, [run for run in runs if of_method[run] == name] or runs)
        for name, settings in written.items()
    }


def _without_unused(
    conf: dict[str, Any], axes: Mapping[str, list[Any]], lay: Callable[..., dict[str, Any]], groups: Path
) -> dict[str, Any]:
    """Return a job_conf without the settings that every value of an axis replaces, so that no run used them."""
    for key in axes:
        if "." not in key or ENVIRONMENT in str(conf):
            without = {name: value for name, value in laid(conf, {key: None}, groups).items() if name != key}
            if all(lay(conf, {key: value}) == lay(without, {key: value}) for value in axes[key]):
                conf = without
    return conf


def _with_later_edits(conf: dict[str, Any], runs: Sequence[RunRecords]) -> dict[str, Any]:
    """Return a job_conf with the length that `resume` has given the runs, and with a script's current scores."""
    newest = runs[0].job
    if any(run.config["job"].get("extended") for run in runs):
        conf |= {key: _shared(runs, key, value) for key, value in some(conf, LENGTHS).items()}
    for key in ("script.scores", "primary_metric") if newest.kind.prints_scores else ():  # A submit may edit them.
        if current := _shared(runs, key, None):
            conf = laid(conf, {key: current}, newest.project.folder / "groups")
    return conf


def without_variables(value: Any, runs: Sequence[RunRecords], key: str = "") -> Any:
    """Replace the references to variables by the values that the runs had, where these may be shared."""
    if isinstance(value, Mapping):
        return {name: without_variables(each, runs, f"{key}.{name}".lstrip(".")) for name, each in value.items()}
    found = _shared(runs, key, value) if ENVIRONMENT in str(value) else value
    return value if "${" in str(found) else found


def _shared(runs: Sequence[RunRecords], key: str, default: Any) -> Any:
    """Return the resolved value of a dotted key, or `default` unless all runs have the same."""
    found = []
    for run in runs:
        value = run.config["conf"]
        for name in key.split("."):
            if not isinstance(value, Mapping) or name not in (*value, value.get("_name_")):
                return default
            value = value.get(name, value)
        found.append(_as_written(value))
    return found[0] if found.count(found[0]) == len(found) else default


def _as_written(value: Any) -> Any:
    """Return a resolved value as a spec has it."""
    if isinstance(value, list):
        return [_as_written(each) for each in value]
    if not isinstance(value, Mapping) or "_name_" not in value:
        return value
    name, parameters = value["_name_"], {key: _as_written(each) for key, each in value.items() if key[0] != "_"}
    return {"_target_": name, **parameters} if name == value.get("_target_") else {name: parameters}


def _submitted(run: RunRecords) -> dict[str, Any]:
    text = (read_json(run.job.paths.setup) or {}).get("experiment", "{study: null, job_conf: {}}")
    return dict(source.parse(text, run.job.paths.setup.name).data)


def _lists(study: Mapping[str, Any]) -> dict[str, list[Any]]:
    return {key: axis[key] for axis in (study.get("grid") or {}, *(study.get("together") or ())) for key in axis}


def cell_of(run: RunRecords, record: StudyRecord | None) -> Mapping[str, str]:
    """Return the labels of a run in a study, which may have reused it from another job."""
    folder = str(run.job.run_dir)
    cells = [record.cells.get(cell, {}) for cell, path in record.reused.items() if path == folder] if record else []
    return cells[-1] if cells else run.job.cell


def axis_values(runs: Sequence[RunRecords], record: StudyRecord | None) -> dict[tuple[str, str], Any]:
    """Return the value for each key and label: as some spec wrote it, or else as a run has resolved it."""
    cells = [(run, cell_of(run, record)) for run in runs]
    known = {
        (key, text): _shared([run], key, text)
        for run, cell in cells
        for key, text in (*run.job.cell.items(), *cell.items())
    }
    by_submit = {run.job.retry_of or run.job.first or run.job.run_id: run for run in reversed(runs)}
    for run in by_submit.values():
        for key, values in _lists(_submitted(run)["study"] or {}).items():
            names = record.axes.get(key, []) if record and (run.job.project.folder / key).is_dir() else []
            is_from_files = len(names) == len(values) and run is runs[0]  # Such values are named after their files.
            pairs = [*zip(names * is_from_files, values, strict=False), *zip(short_values(values), values, strict=True)]
            for text, value in pairs:
                users = [each for each, cell in cells if cell.get(key) == text]
                known[key, text] = without_variables(value, users, key) if users else value
    return known


def _study(written: Mapping[str, Any], record: StudyRecord, known: Mapping[tuple[str, str], Any]) -> dict[str, Any]:
    """Return a `study` block with exactly the cells of a record."""
    search = record.search or {}
    keys = [key for key in record.axes if key not in search.get("space", ())]
    zipped = [some(axis, keys) for axis in written.get("together") or ()]
    cells = [cell for cell in record.cells.values() if all(cell[key] in record.axes[key] for key in some(cell, keys))]
    cells += [*record.skipped, *record.merged]
    axes = []
    for names in dict.fromkeys(next((tuple(axis) for axis in zipped if key in axis), (key,)) for key in keys):
        rows = {tuple(cell[key] for key in names): None for cell in cells if cell.keys() >= {*names}}
        rows = {row: None for row in zip(*(record.axes[key] for key in names), strict=False) if row in rows} | rows
        axes.append({key: [known.get((key, row[at]), row[at]) for row in rows] for at, key in enumerate(names)})
    wanted = [{key: known.get((key, cell[key]), cell[key]) for key in keys if key in cell} for cell in cells]
    searched, tune = some(search, ("space", "by", "worst_over")), dict(record.tune or {})
    if tune_on := (search or tune).get("tune_on"):
        values = {key: [known.get((key, text), text) for text in tune_on[key]] for key in tune_on}
        (searched if search else tune)["tune_on"] = values
    options = {key: value for key, value in (written.get("search") or {}).items() if key != "tune_on"}
    study = {
        "together": [axis for axis in axes if len(axis) > 1],
        "grid": {key: axis[key] for axis in axes if len(axis) == 1 for key in axis},
        "exclude": _exclusions(axes, wanted, [some(rule, keys) for rule in written.get("exclude") or ()]),
        "tune": tune,
        "search": search and options | {"trials": len(search["candidates"])} | searched,
    }
    return {key: value for key, value in {**written, **study}.items() if value}


def _exclusions(
    axes: Sequence[dict[str, list[Any]]], wanted: Sequence[dict[str, Any]], written: Sequence[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Return rules that leave only the wanted cells of a grid. Written rules are kept where they fit.

    A cell that lacks a key stands for all its values.
    """
    every = [cell.settings for cell in Study(tuple(Axis(axis, dict.fromkeys(axis, ())) for axis in axes)).cells]
    key_sets = {frozenset(cell) for cell in wanted}
    wanted = [cell for cell in every if any(some(cell, keys) in wanted for keys in key_sets)]
    unwanted, exclude = [cell for cell in every if cell not in wanted], []
    for rule in [*written, *unwanted]:
        if any(matches(rule, cell) for cell in unwanted) and not any(matches(rule, cell) for cell in wanted):
            exclude.append(rule)
            unwanted = [cell for cell in unwanted if not matches(rule, cell)]
    return exclude
