"""The written parameters that a choice keeps from the one that it replaces. `check` asks about the others."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.spec import source
from kuiper.spec.problems import InvalidSpec
from kuiper.spec.same_meaning import same_parameters

LOCAL_WORK = ("local_steps", "local_epochs")
"""These are one setting: an algorithm that writes one of them keeps neither."""


def with_kept_parameters(
    old: Mapping[str, Any], new: Mapping[str, Any], keys: Iterable[str], folder: Path
) -> dict[str, Any]:
    """Return the job_conf `new`, whose choices also have the parameters of `old` that apply to them.

    A parameter applies if `old` names no choice or the same one, or if both choices give it the same meaning.

    Args:
        keys: the keys of job_conf that were replaced.
        folder: that of the user's group files.
    """
    conf = dict(new)
    for key in keys:
        if key not in new or not key.isidentifier():
            continue
        (old_name, written), (name, given) = _setting(old, key, folder), _setting(new, key, folder)
        old_base, (base, is_open) = open_parameters(key, old_name, folder)[0], open_parameters(key, name, folder)
        if old_name and (old_base or old_name) != (base or name):
            is_open &= same_parameters(_group(key), old_base, base)
        kept = {
            parameter: value
            for parameter, value in written.items()
            if parameter.partition(".")[0] in is_open and not _is_replaced(parameter, given)
        }
        if kept:
            conf[key] = {name: kept | _setting({key: new[key]}, key, folder)[1]}
    return conf


def replaced_work(settings: Mapping[str, Any], folder: Path) -> list[str]:
    """Return the key of local_epochs if the settings have a number of local_steps, and the reverse."""
    given = _setting(settings, "algorithm", folder)[1]
    return [f"algorithm.{other}" for name, other in (LOCAL_WORK, LOCAL_WORK[::-1]) if given.get(name)]


def open_parameters(key: str, name: str, folder: Path, heirs: tuple[str, ...] = ()) -> tuple[str, set[str]]:
    """Return the built-in choice that a choice is or inherits from, or "", and the parameters that it leaves open.

    A group file that overrides an inherited parameter has decided its value. So has local_only for the cohort.
    """
    if name.isidentifier() and name not in heirs and (file := folder / _group(key) / f"{name}.yaml").is_file():
        with suppress(InvalidSpec):  # Composition reports a broken file.
            if isinstance(own := source.load(file).data, dict):
                names = [each for each in registry.as_list(own.pop("defaults", None)) if isinstance(each, str)]
                parents = [open_parameters(key, each, folder, (*heirs, name)) for each in names]
                inherited = {parameter for _, parameters in parents for parameter in parameters}
                added = {each for each in map(str, own) if not each.startswith("_")} - inherited
                is_open = {parameter for parameter in inherited if not _is_replaced(parameter, own)}
                return next((base for base, _ in parents if base), ""), added | is_open
    built_in = registry.table(_group(key)).get(name, {})
    fixed = built_in.get("_all_clients_") and built_in["_cohort_"]
    return built_in.get("_name_", ""), {each for each in built_in if not each.startswith("_") and each != fixed}


def _group(key: str) -> str:
    return "attack" if key == "server_attack" else key


def _is_replaced(parameter: str, given: Iterable[str]) -> bool:
    """Return True if one of some parameters is this one, the mapping around it, or the other unit of local work."""
    return any(f"{parameter}.".startswith(f"{name}.") or {parameter, name} <= {*LOCAL_WORK} for name in given)


def _setting(conf: Mapping[str, Any], key: str, folder: Path) -> tuple[str, dict[str, Any]]:
    """Return the choice or `_target_` that a job_conf names for a group, or "", and its parameters in any spelling."""
    table, value = registry.table(_group(key)), conf.get(key)
    choices = {*table, *(file.stem for file in (folder / _group(key)).glob("*.yaml"))}
    name, parameters = value if isinstance(value, str) else "", value if isinstance(value, dict) else {}
    if len(parameters) == 1 and (first := next(iter(parameters))) in choices:
        name, parameters = first, parameters[first] if isinstance(parameters[first], dict) else {}
    for choice in table.values() if isinstance(value, int | float) else ():
        if "_number_" in choice:
            name, parameters = choice["_name_"], {choice["_number_"]: value}
    parameters = {str(parameter): each for parameter, each in parameters.items()}
    for dotted in (each for each in map(str, conf) if each.startswith(f"{key}.")):
        parameter = dotted.removeprefix(f"{key}.")
        first, _, rest = parameter.partition(".")
        if rest and first in choices:
            name, parameter = name or first, rest
        parameters[parameter] = conf[dotted]
    return str(parameters.get("_target_") or name), parameters
