"""Reader of `study.methods`, which names the methods that a study compares."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.results.display_names import METHOD
from kuiper.spec import schema
from kuiper.spec.kept_parameters import with_kept_parameters
from kuiper.spec.launcher_block import Reader
from kuiper.spec.merge import Node
from kuiper.spec.source import OVERRIDES
from kuiper.spec.study import Axis, NamedMethod, laid

AT = ("study", "methods")


def read(
    reader: Reader, block: Mapping[str, Any], others: Sequence[Axis], job_conf: Mapping[str, Any], groups: Path
) -> Axis | None:
    """Return the axis `method`; None if the block has a problem.

    Args:
        others: the other axes of the study.
        groups: the folder of the user's group files.
    """
    before = len(reader.document.problems)
    methods = [method for name, settings in block.items() if (method := _method(reader, name, settings))]
    words: dict[str, NamedMethod] = {}
    for method in methods:
        if (first := words.setdefault(method.word.lower(), method)) is not method:
            message = f"has the names {first.name!r} and {method.name!r}, which would share the folder {first.word}"
            reader.problem(AT, message, "rename one of them")
    for key, origin in (item for axis in others for item in axis.origin.items()):
        if key == METHOD:
            remedy = f"remove it; to run only some methods, add `-o {METHOD}=NAME` or `-o {METHOD}=[NAME,NAME]`"
            reader.problem(origin, "is the axis of study.methods", remedy)
        elif setting := [method.name for method in methods if method.sets(key)]:
            remedy = "remove it from the method; to tune it only for the other methods, use study.search"
            reader.problem(origin, f"is an axis of the study, and the method {setting[0]} sets it too", remedy)
    if len(reader.document.problems) > before:
        return None
    methods = [_with_overrides(reader, method, job_conf, groups) for method in methods]
    return Axis({METHOD: [method.name for method in methods]}, {METHOD: AT}, methods=methods)


def _method(reader: Reader, name: str, settings: Any) -> NamedMethod | None:
    """Return one method as it is written; None if it has a problem."""
    at, settings = (*AT, name), {} if settings is None else settings
    if not name.strip() or not name.isprintable():
        reader.problem(AT, f"has the name {name!r}, which must be one line of text", "rename it")
        return None
    if not isinstance(settings, dict) or not all(isinstance(key, str) for key in settings):
        remedy = "write `FedProx: {algorithm: fedprox}`, or `{}` for job_conf as it is"
        reader.problem(at, f"is {schema.shown(settings)}, and must be keys of job_conf with their values", remedy)
        return None
    return NamedMethod(name, settings, {key: (*at, key) for key in settings})


def _with_overrides(reader: Reader, method: NamedMethod, job_conf: Mapping[str, Any], groups: Path) -> NamedMethod:
    """Return a method with the command line's values for its keys, and for the parameters of its choices."""
    given = {
        key: value
        for key, value in job_conf.items()
        if reader.document.location("job_conf", key).startswith(OVERRIDES)
        if method.sets(key) or key.partition(".")[0] in method.settings
    }
    for key in filter(method.sets, given):
        reader.notes.append(f"the command line replaces the {key} of the method {method.name}")
    settings = with_kept_parameters(method.settings, laid(method.settings, given), given, groups)
    for key in (key for key in method.settings if key.partition(".")[0] in given):
        reader.document.dropped.append((key, Node.at(reader.document, method.settings[key], *AT, method.name, key)))
    reader.document.data["study"]["methods"][method.name] = settings  # An artifact's spec has no command line.
    return NamedMethod(method.name, settings, {key: (*AT, method.name, key) for key in settings if key not in given})


def selected(reader: Reader, axis: Axis, job_conf: dict[str, Any]) -> dict[str, list[str]]:
    """Take `method` out of job_conf, where an override puts it, and return the methods that it names."""
    if METHOD not in job_conf:
        return {}
    names, known = [str(name) for name in registry.as_list(job_conf.pop(METHOD))], axis.values[METHOD]
    if unknown := [name for name in names if name not in known]:
        message = f"is {unknown[0]!r}, which is not in study.methods"
        reader.problem(("job_conf", METHOD), message, f"choose among {', '.join(known)}")
        return {}
    return {METHOD: names}
