"""The cohort, the local work and the weighting, which a federated algorithm keeps from the one that it replaces."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.spec import source
from kuiper.spec.problems import InvalidSpec

COHORT = "clients_per_round"
LOCAL_WORK = ("local_steps", "local_epochs")
_SETTINGS = ((COHORT,), ("overcommit",), ("weighting",), LOCAL_WORK)
"""Parameters in the same tuple are one setting: an algorithm that writes one of them keeps none."""


def with_protocol(old: Mapping[str, Any], new: Mapping[str, Any], groups: Path | None) -> dict[str, Any]:
    """Return the job_conf `new`, whose algorithm also has the settings that only `old` writes.

    Args:
        groups: the folder of the user's group files.
    """
    (old_name, _), (name, own) = _choice(old), _choice(new)
    if old_name and not _open_parameters(old_name, groups):
        return dict(new)
    written, given, is_open = _parameters(old), _parameters(new), _open_parameters(name, groups)
    settings = [each for each in _SETTINGS if is_open.issuperset(each) and given.keys().isdisjoint(each)]
    kept = {key: written[key] for each in settings for key in each if key in written}
    return {**new, "algorithm": {name: kept | own}} if kept else dict(new)


def replaced_work(settings: Mapping[str, Any]) -> list[str]:
    """Return the key of local_epochs if the settings have a number of local_steps, and the reverse."""
    given = _parameters(settings)
    return [f"algorithm.{other}" for name, other in (LOCAL_WORK, LOCAL_WORK[::-1]) if given.get(name)]


def _choice(conf: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Return the name under the key `algorithm`, or "", and the parameters there."""
    setting = conf.get("algorithm")
    if not isinstance(setting, dict):
        return setting if isinstance(setting, str) else "", {}
    if len(setting) == 1:
        [(name, parameters)] = setting.items()
        if isinstance(parameters, dict | None):
            return str(name), parameters or {}
    return "", setting


def _parameters(conf: Mapping[str, Any]) -> dict[str, Any]:
    dotted = {key.rpartition(".")[2]: value for key, value in conf.items() if str(key).startswith("algorithm.")}
    return _choice(conf)[1] | dotted


def _open_parameters(name: str, groups: Path | None, heirs: tuple[str, ...] = ()) -> set[str]:
    """Return the keys of a federated algorithm, but for those that a group file of the user's sets itself."""
    if groups and name not in heirs and (file := groups / "algorithm" / f"{name}.yaml").is_file():
        with suppress(InvalidSpec):  # Composition reports a broken file.
            if isinstance(own := source.load(file).data, dict):
                parents = [each for each in registry.as_list(own.get("defaults")) if isinstance(each, str)]
                inherited = {key for each in parents for key in _open_parameters(each, groups, (*heirs, name))}
                return inherited - own.keys()
    built_in = registry.table("algorithm").get(name, {})
    if "_cohort_" not in built_in:
        return set()
    return built_in.keys() - {COHORT} if built_in.get("_all_clients_") else set(built_in)
