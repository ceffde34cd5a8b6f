"""The keys whose defaults have changed. A stored run keeps the values that it ran with.

`resume`, `retry` and a replay read a run's config.yaml. `fork`, a longer `resume` and the `retry` of an artifact
compose its spec again, and add the settings of `stored_settings`.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any

from kuiper import registry
from kuiper.compat.keys import comparable, with_defaults

CHANGED_IN = (0, 13, 0)
"""The last release that changed a default."""
KEYS = (
    "aggregator", "algorithm", "attack", "buffers", "central_dp", "client_test", "compressor", "engine", "f",
    "local_dp", "optimizer", "own_samples", "partition", "pre_aggregator", "schedule", "scores", "selector",
    "server_attack", "server_optimizer", "topology", "worker_momentum",
)  # fmt: skip
"""The keys of job_conf whose default, or a default of whose parameters, is not the same in all releases."""
_TABLES = {"pre_aggregator": "pre_aggregator", "server_attack": "attack"}
"""The groups of the choices within a value. Those within a parameter are aggregators."""

Conf = Mapping[str, Any]


def has_old_defaults(config: Conf) -> bool:
    """Return True if a resolved configuration may be older than a change of defaults."""
    return tuple(map(int, config["job"].get("rules", "0").split("."))) < CHANGED_IN


def stored_settings(stored: Conf, today: Conf) -> dict[str, Any]:
    """Return the settings with which the spec of a run gives its `stored` job_conf, and not that of `today`."""
    settings: dict[str, Any] = {}
    for key, old, new in _differences(stored, today):
        if _is_same_choice(old, new) and key not in _TABLES:
            changed = [name for name in _parameters(old) if old[name] != new.get(name)]
            settings |= {f"{key}.{name}": _written("aggregator", old[name], new.get(name)) for name in changed}
        else:
            settings[key] = _written(_TABLES.get(key, key), old, new)
    return settings


def changed_default(key: str, stored: Conf, today: Conf, job_conf: Conf) -> str:
    """Describe the new default by which a job differs from a stored run in a dotted key; "" if that is not the cause.

    Args:
        stored: the run's resolved configuration.
        today, job_conf: the job's settings, resolved and as written.
    """
    differences = _differences(stored["conf"], today) if has_old_defaults(stored) else ()
    leaves = [leaf for each in differences for leaf in _leaves(*each) if f"{leaf[0]}.".startswith(f"{key}.")]
    written = set(_words(job_conf))
    if not leaves or any(path.rpartition(".")[2] in written for path, _ in leaves):
        return ""
    return ", ".join(f"the default of {path} (the earlier run has {_shown(old)})" for path, old in leaves)


def _differences(stored: Conf, today: Conf) -> list[tuple[str, Any, Any]]:
    """Return each of `KEYS` that differs, with its stored value and today's."""
    old, new = (with_defaults(comparable(conf)) for conf in (stored, today))
    return [(key, old[key], new.get(key)) for key in KEYS if key in old and old[key] != new.get(key)]


def _leaves(path: str, old: Any, new: Any) -> Iterator[tuple[str, Any]]:
    """Yield the dotted path and the stored value of each innermost setting that differs."""
    if _is_same_choice(old, new):
        for name in _parameters(old):
            yield from _leaves(f"{path}.{name}", old[name], new.get(name))
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new) and all(map(_is_choice, old)):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from _leaves(f"{path}.{index}", *pair)
    elif old != new:
        yield path, old


def _written(group: str, old: Any, new: Any) -> Any:
    """Return a stored value as a spec writes it, without the parameters that still have their defaults."""
    if isinstance(old, list) and all(map(_is_choice, old)):
        others = new if isinstance(new, list) and len(new) == len(old) else [None] * len(old)
        return [_written(group, *pair) for pair in zip(old, others, strict=True)]
    if not _is_choice(old):
        return old
    if old.get("_inline_"):
        return {"_target_": old["_target_"]} | {name: old[name] for name in _parameters(old)}
    defaults = registry.table(group).get(old["_name_"], {})
    today = new if _is_same_choice(old, new) else defaults
    names = [name for name in _parameters(old) if not old[name] == defaults.get(name) == today.get(name)]
    return {old["_name_"]: {name: _written("aggregator", old[name], today.get(name)) for name in names}}


def _is_choice(value: Any) -> bool:
    return isinstance(value, Mapping) and "_name_" in value


def _is_same_choice(old: Any, new: Any) -> bool:
    return _is_choice(old) and _is_choice(new) and old["_name_"] == new["_name_"]


def _parameters(choice: Conf) -> list[str]:
    return [name for name in choice if not name.startswith("_")]


def _words(value: Any) -> Iterator[str]:
    """Yield the parts of all keys in a written value."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from str(key).split(".")
            yield from _words(item)
    elif isinstance(value, list):
        for item in value:
            yield from _words(item)


def _shown(value: Any) -> str:
    return json.dumps(value["_name_"] if _is_choice(value) else value, default=str).strip('"')
