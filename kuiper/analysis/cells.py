"""Settings that tell runs apart, as the axes of a comparison."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from kuiper.analysis.labels import (
    COMMAND,
    ENGINE,
    differing_keys,
    is_mixed,
    setting_of,
    settings_of,
    show,
    without_others_axes,
)
from kuiper.identity.configuration import effective

SEED, ATTACK, ATTACKERS = "seed", "attack", "num_byzantine"
CONDITIONS = ("attack", "num_byzantine", "f", "dataset", "partition", "devices")
"""Axes that methods are compared under, which stand in the columns unless said otherwise."""


def cells(configs: Sequence[dict[str, Any]], tuned: Collection[str] = ()) -> list[dict[str, str]]:
    """Return the settings in which resolved configurations differ: {key: short value} of each, the seed last.

    A choice of a group names its parameters only where the same choice was made with others: `ipm eps=10`.
    A `tuned` parameter gets an axis of its own instead.
    """
    configs = [{**config, "conf": effective(config["conf"])} for config in configs]
    different = differing_keys(configs)
    for key in (*tuned, ENGINE):
        if len({show(setting_of(config, key)) for config in configs} - {show(None)}) > 1:
            different.add(key)
    keys = sorted((key for key in _keys(configs) if key in different), key=SEED.__eq__)
    apart = {key: [each.partition(".")[2] for each in tuned if each.startswith(f"{key}.")] for key in keys}
    columns = {key: value_texts([setting_of(config, key) for config in configs], apart[key]) for key in keys}
    found = [{key: columns[key][index] for key in keys} for index in range(len(configs))]
    return [*map(without_others_axes, found, configs)] if is_mixed(configs) else found


def without_seed(cell: Mapping[str, str]) -> tuple[str, ...]:
    """Return the values of a cell on all axes but the seed."""
    return tuple(value for axis, value in cell.items() if axis != SEED)


def axis_names(axes: str | None) -> list[str]:
    """Return the axes in a text such as `partition,batch_size`."""
    return [axis.strip() for axis in (axes or "").split(",") if axis.strip()]


def joined(cell: Mapping[str, str], axes: str) -> str:
    """Return the values of a cell on some axes as one text."""
    return ", ".join(cell.get(name, "") for name in axis_names(axes))


def _keys(configs: Sequence[Mapping[str, Any]]) -> list[str]:
    """List every key in which configurations may differ: groups and values, then parameters of groups."""
    above = dict.fromkeys(key for config in configs for key in config["conf"])
    below = dict.fromkeys(
        f"{group}.{name}"
        for config in configs
        for group, value in settings_of(config).items()
        if isinstance(value, Mapping)
        for name in value
    )
    dotted = (key for config in configs for key in settings_of(config) if "." in key)
    return list(dict.fromkeys([COMMAND, *dotted, "mode", "task", *above, *below]))


def value_texts(values: Sequence[Any], ignored: Collection[str]) -> list[str]:
    """Return a short text for each value; equal only for values that differ at most in the ignored parameters."""
    values = [
        {key: each for key, each in value.items() if key not in ignored} if isinstance(value, Mapping) else value
        for value in values
    ]
    seen: dict[str, list[Mapping[str, Any]]] = {}  # by the name of the choice
    for value in values:
        if isinstance(value, Mapping) and value not in seen.setdefault(show(value), []):
            seen[show(value)].append(value)
    return [
        " ".join([show(value), *_parameters(value, seen[show(value)])]) if isinstance(value, Mapping) else show(value)
        for value in values
    ]


def _parameters(choice: Mapping[str, Any], others: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return `key=value` of the parameters in which a choice differs from others of its name."""
    return [
        f"{key}={show(value)}"
        for key, value in choice.items()
        if not key.startswith("_") and any(other.get(key) != value for other in others)
    ]
