"""Merge and delete settings of a spec, keeping the file and line of every value.

Mappings merge and other values replace, as in OmegaConf. OmegaConf cannot do it here: it keeps no locations, reads
`${...}` in shell commands, and would merge `{sgd: ...}` and `{adam: ...}` into two choices.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from kuiper.spec.source import Document, KeyPath

Names = Mapping[str, Collection[str]]
"""Maps each group to its choices."""
REPLACED = ("stop_at", "primary_metric")
"""Mappings of job_conf that state one condition, so that a later one replaces an earlier one."""


@dataclass
class Node:
    """A value and its location. The items of a mapping or list are nodes too."""

    value: Any
    location: str

    @classmethod
    def of(cls, document: Document) -> Node:
        """Return the content of a document."""
        return cls.at(document, document.data)

    @classmethod
    def at(cls, document: Document, value: Any, *path: str | int) -> Node:
        """Return a value with the locations that a document has at and below `path`."""
        if isinstance(value, dict):
            value = {key: cls.at(document, item, *path, key) for key, item in value.items()}
        elif isinstance(value, list):
            value = [cls.at(document, item, *path, index) for index, item in enumerate(value)]
        return cls(value, document.location(*path))

    @property
    def children(self) -> dict[str, Node]:
        """The items of a mapping; empty for any other value."""
        return self.value if isinstance(self.value, dict) else {}

    def below(self, *path: str) -> Node:
        """Return this node nested in mappings with these keys."""
        return Node({path[0]: self.below(*path[1:])}, self.location) if path else self

    def plain(self, locations: dict[KeyPath, str], *path: str | int) -> Any:
        """Return the value as plain data, and record its locations."""
        locations[path] = self.location
        if isinstance(self.value, dict):
            return {key: item.plain(locations, *path, key) for key, item in self.value.items()}
        if isinstance(self.value, list):
            return [item.plain(locations, *path, index) for index, item in enumerate(self.value)]
        return self.value


def merge(old: Node | None, new: Node, names: Names) -> Node:
    """Return `new` merged over `old`, which is consumed. A different `_target_` replaces an object."""
    if old is None or not isinstance(old.value, dict) or not isinstance(new.value, dict):
        return new
    both = old.value.keys() | new.value.keys()
    if len(both) == 2 and both.issubset(names.get("aggregator", ())):
        return new  # a different inner aggregator, such as the base of ctma
    if "_target_" in new.value and _target(old) not in (None, _target(new)):
        return new
    for key, node in new.children.items():
        if key == "job_conf" and key in old.value and old.value[key].children and node.children:
            _merge_job_conf(old.value[key], node, names)
        else:
            old.value[key] = merge(old.value.get(key), node, names)
    return Node(old.value, new.location)


def remove(node: Node, key: str, names: Names, choices: Collection[str] = ()) -> list[Node]:
    """Remove a dotted key in each of its spellings, and return the values that it had.

    `optimizer.lr` matches itself, `optimizer.sgd.lr`, `optimizer: {lr: ...}` and `optimizer: {sgd: {lr: ...}}`.
    """
    removed, names = [], _unshadowed(node, names)
    wanted = _without_choice(key, names)
    for written, child in list(node.children.items()):
        name = _without_choice(written, names)
        if f"{name}.".startswith(f"{wanted}."):
            removed.append(node.children.pop(written))
        elif written in choices:
            removed += remove(child, wanted, {})
        elif wanted.startswith(f"{name}.") and child.children:
            removed += remove(child, wanted.removeprefix(f"{name}."), names, names.get(name, ()))
            if name in names and not child.children:
                del node.children[written]
    return removed


def name_choices(conf: Node, names: Names) -> None:
    """Add `optimizer: adam` to a job_conf where only `optimizer.adam.lr` says so, since that key may be replaced."""
    for key, node in list(conf.children.items()):
        group, *rest = key.split(".")
        # A parameter of one method's recipe must not turn the other methods into that recipe.
        if _without_choice(key, names) != key and group not in (*conf.value, "recipe"):
            conf.value = {group: Node(rest[0], node.location)} | conf.value


def choice_of(spec: Node, group: str, names: Names) -> Any:
    """Return the choice or `_target_` that the job_conf of a spec names for a group, or None."""
    setting = spec.children["job_conf"].children.get(group) if "job_conf" in spec.children else None
    return _split(setting, names.get(group, ()))[0] if setting else None


def _unshadowed(conf: Node, names: Names) -> Names:
    """Leave out the choices that are also arguments of an inline object, as in `model: {_target_: ..., lstm: ...}`."""
    inline = {group: node.children for group, node in conf.children.items() if group in names and _target(node)}
    return {**names, **{group: set(names[group]) - arguments.keys() for group, arguments in inline.items()}}


def _without_choice(key: str, names: Names) -> str:
    group, *rest = key.split(".")
    return ".".join([group, *rest[1:]]) if rest[1:] and rest[0] in names.get(group, ()) else key


def _target(node: Node) -> Any:
    return node.children["_target_"].value if "_target_" in node.children else None


def _merge_job_conf(old: Node, new: Node, names: Names) -> None:
    """Merge in place. New keys are added last, so that a key which `new` itself sets twice is still reported."""
    names = _unshadowed(old, names)
    name_choices(old, names)
    name_choices(new, names)
    merged = dict(new.children)
    for key, node in new.children.items():
        if "." in key:
            for leaf in _leaves(node, key):
                remove(old, leaf, names)
            if node.children:
                merged[key] = merge(_take_mapping(old, key, names), node, names)
    for key, node in new.children.items():
        if key in names or key == "loss" or (key in old.value and _target(old.value[key])):
            merged[key] = _merge_choice(old, key, node, names)
        elif key == "server_attack":
            merged[key] = _merge_choice(old, key, node, {**names, key: names.get("attack", ())})
        elif key == "tracker":
            merged[key] = _merge_trackers(old, node)
        elif "." not in key and isinstance(node.value, dict):
            merged[key] = _merge_entries(old, key, node)
    old.value.update(merged)
    old.location = new.location


def _merge_entries(conf: Node, key: str, new: Node) -> Node:
    """Return a merged mapping such as `metrics`, and remove the dotted keys of `conf` that would override it."""
    old = conf.children.pop(key, None)
    for leaf in _leaves(new, key) if new.children else ():
        remove(conf, leaf, {})
    return new if key in REPLACED else merge(old, new, {})


def _merge_trackers(conf: Node, new: Node) -> Node:
    """Return the merged `tracker`. Each tracker keeps its options, and giving one more options keeps the others."""
    old = Node({}, new.location)
    for key in sorted((key for key in conf.value if key.partition(".")[0] == "tracker"), key=lambda key: "." in key):
        old = merge(old, _by_tracker(conf.value.pop(key).below(*key.split(".")[1:])), {})
    named = _by_tracker(new)
    if not (common := old.children.keys() & named.children.keys()):
        return new
    if not isinstance(new.value, dict):
        old.value = {name: options for name, options in old.children.items() if name in common}
    return merge(old, named, {})


def _by_tracker(setting: Node) -> Node:
    """Return any form of `tracker` as {name: options}."""
    found = Node({}, setting.location)
    for item in setting.value if isinstance(setting.value, list) else [setting]:
        entries = item.children if isinstance(item.value, dict | None) else {str(item.value): Node({}, item.location)}
        for name, options in entries.items():
            found = merge(found, (Node({}, options.location) if options.value is None else options).below(name), {})
    found.children.pop("none", None)
    return found


def _take_mapping(conf: Node, key: str, names: Names) -> Node | None:
    """Remove and return a parameter that is a mapping. Longer dotted keys stay."""
    prefix = f"{_without_choice(key, names)}."
    longer = {
        name: conf.value.pop(name) for name in list(conf.value) if _without_choice(name, names).startswith(prefix)
    }
    earlier = remove(conf, key, names)
    conf.value.update(longer)
    return earlier[-1] if earlier else None


def _merge_choice(conf: Node, group: str, new: Node, names: Names) -> Node:
    """Return the merged setting of a group. A different choice drops the parameters of the earlier one."""
    old = conf.children.pop(group, Node({}, new.location))
    old_name, old_parameters = _split(old, names.get(group, ()))
    name, parameters = _split(new, names.get(group, ()))
    is_number_or_null = not isinstance(new.value, str | dict)
    if is_number_or_null or (name is not None and old_name not in (None, name)):
        remove(conf, group, names)
        return new
    for leaf in _leaves(parameters, group) if parameters.children else ():
        remove(conf, leaf, names)
    if name is None and not isinstance(old_name, str | None):  # a number cannot hold parameters
        conf.value.update({f"{group}.{key}": node for key, node in parameters.children.items()})
        return old
    parameters = merge(old_parameters, parameters, names)
    if not parameters.children:
        return old if name is None else new
    if name is None:
        name, parameters.location = old_name, old.location
    return parameters if name is None or _target(parameters) else Node({name: parameters}, new.location)


def _split(setting: Node, choices: Collection[str]) -> tuple[Any, Node]:
    """Return the choice that the setting of a group names, or None, and its parameters."""
    if not isinstance(setting.value, dict):
        return setting.value, Node({}, setting.location)
    if len(setting.value) == 1:
        [(name, inner)] = setting.children.items()
        if name in choices:
            return name, Node({}, inner.location) if inner.value is None else inner
    return _target(setting), setting


def _leaves(node: Node, key: str) -> Iterator[str]:
    if not node.children:
        yield key
    for name, child in node.children.items():
        yield from _leaves(child, f"{key}.{name}")
