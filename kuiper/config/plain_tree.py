"""Composition of specs without interpolations on plain data, in a tenth of the time of `kuiper.config.tree`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kuiper import registry

Tree = dict[str, Any]


def is_plain(value: Any) -> bool:
    """Return True for data as JSON has it, without `${...}` in any string."""
    if isinstance(value, dict):
        return all(isinstance(key, str) and is_plain(each) for key, each in value.items())
    if isinstance(value, list):
        return all(map(is_plain, value))
    return "${" not in value if isinstance(value, str) else value is None or isinstance(value, bool | int | float)


def copied(value: Any) -> Any:
    """Copy plain data, in a fifth of the time of `deepcopy`."""
    if isinstance(value, dict):
        return {key: copied(each) for key, each in value.items()}
    return [copied(each) for each in value] if isinstance(value, list) else value


def of_package(choices: Mapping[str, str]) -> Tree:
    """Return the default values of a job and these choices of kuiper's own groups."""
    groups = {group: registry.table(group)[name] for group, name in choices.items()}
    parts = {group: {key: value for key, value in conf.items() if key != "_name_"} for group, conf in groups.items()}
    tree: Tree = copied(registry.values() | parts)
    return tree


def unresolved(tree: Tree) -> dict[str, Any]:
    """Return a copy of the tree."""
    plain: dict[str, Any] = copied(tree)
    return plain


def assign(tree: Tree, path: Sequence[str], value: Any) -> str:
    """Set tree[path[0]][path[1]]...; returns "", for nothing can be wrong with plain data."""
    *parents, last = path
    for parent in parents:
        tree = tree[parent]
    tree[last] = copied(value)
    return ""


def resolved(tree: Tree) -> tuple[dict[str, Any], dict[str, str]]:
    """Return a copy of the tree with the interpolations of kuiper's own yamls replaced, and the keys where that fails.

    OmegaConf gets only the groups that have one, and the keys that these name: its time goes by the size of a tree.
    """
    interpolated = {key: value for key, value in tree.items() if not is_plain(value)}
    if not interpolated:
        return copied(tree), {}
    from omegaconf import OmegaConf

    from kuiper.config.tree import resolved as replaced

    text = repr(interpolated)
    conf, bad = replaced(OmegaConf.create({key: value for key, value in tree.items() if key in text}))
    return copied(tree) | conf, bad
