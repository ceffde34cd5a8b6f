"""Studies: the `study:` block of a spec as a list of cells, each of which is a job."""

import hashlib
import itertools
import math
import os
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.results.display_names import METHOD
from kuiper.spec.kept_parameters import replaced_work, with_kept_parameters
from kuiper.spec.merge import REPLACED, Node, choice_of, merge, name_choices, remove
from kuiper.spec.source import Document, KeyPath

MAX_CELLS = 10_000
KEEPS_PARAMETERS = (0, 13, 0)
"""The first release in which the choices of all groups keep parameters of those that they replace."""
MAX_NAME = 150
"""Characters of the name of a cell, which is also that of its folder."""
_PATH = re.compile(r"^(~|\.\.?|\$\w+|\$\{.*\}|\w+:/)?/|/$|\.[A-Za-z]\w*$")
"""A text that begins or ends like a path. `km/h` and `google/bert` do not."""


@dataclass(frozen=True)
class NamedMethod:
    """An entry of `study.methods`.

    Attributes:
        settings: key of job_conf -> value.
        origin: key -> path of its value in the spec.
    """

    name: str
    settings: Mapping[str, Any]
    origin: Mapping[str, KeyPath]

    @property
    def word(self) -> str:
        """The name as part of a job's name: `FedCal_ours` for `FedCal (ours)`."""
        return folder_name(re.sub(r"[ ()]+", "_", self.name.strip("()")))

    def sets(self, key: str, folder: Path | None = None) -> bool:
        """Return True if a value for this key would replace one of the method's. `folder` is that of `laid`."""
        if key in self.settings or "." not in key:
            return key in self.settings
        replaced = laid(self.settings, {key: None}, folder)
        return any(replaced.get(own) != value for own, value in self.settings.items())


@dataclass(frozen=True)
class Axis:
    """Keys of job_conf that advance together; most axes have one.

    Attributes:
        values: key -> its values, as many for each key.
        origin: key -> path of its list in the spec.
        drawn: True for the candidates of a search, whose origin is their range.
        methods: for the axis of `study.methods`, whose only key is `method` and whose values are the names.
    """

    values: Mapping[str, Sequence[Any]]
    origin: Mapping[str, KeyPath]
    drawn: bool = False
    methods: Sequence[NamedMethod] = ()

    def __len__(self) -> int:
        return len(next(iter(self.values.values())))


@dataclass(frozen=True)
class Cell:
    """One combination of values.

    Attributes:
        name: such as `aggregator=ctma.rfa,seed=3`; the same whatever else the grid holds.
        settings: key of job_conf -> value.
        labels: key of an axis -> a short text for its value.
        origin: key -> path of its value in the spec.
        unattacked: True if it runs without the attack in its settings or in job_conf, because it has no attackers.
        method: its entry of `study.methods`, whose keys are among the settings but have no labels.
        omitted: the keys of job_conf, apart from axes, that do not apply to it.
    """

    name: str
    settings: dict[str, Any]
    labels: dict[str, str]
    origin: dict[str, KeyPath]
    unattacked: bool = False
    method: NamedMethod | None = None
    omitted: frozenset[str] = frozenset()

    @classmethod
    def of(
        cls, values: Mapping[str, Any], labels: dict[str, str], origin: dict[str, KeyPath], method: NamedMethod | None
    ) -> Cell:
        """Return the cell that has these values on the axes."""
        if method is None:
            return cls(_cell_name(labels), dict(values), labels, origin)
        keys = [key for key in values if key != METHOD]
        return cls(
            name=_cell_name(labels, method),
            settings={**method.settings, **{key: values[key] for key in keys}},
            labels=labels,
            origin={**method.origin, **{key: origin[key] for key in keys}},
            method=method,
        )

    @property
    def values(self) -> dict[str, Any]:
        """The value on each axis, as `exclude` names it."""
        known = self.settings | ({METHOD: self.method.name} if self.method else {})
        return {key: known[key] for key in self.labels}

    def without(self, keys: Sequence[str]) -> Cell:
        """Return the cell without some of its keys."""
        labels = {key: text for key, text in self.labels.items() if key not in keys}
        values = {key: value for key, value in self.values.items() if key in labels}
        origin = {key: path for key, path in self.origin.items() if key in labels}
        return replace(Cell.of(values, labels, origin, self.method), omitted=frozenset(keys).difference(self.labels))

    def without_attack(self) -> Cell:
        """Return the cell that runs in place of this one, and of all that differ from it only in the attack."""
        labels = without_attack(self.labels)
        settings = self.settings | {key: "none" for key in labels if labels[key] != self.labels[key]}
        return replace(self, name=_cell_name(labels, self.method), settings=settings, labels=labels, unattacked=True)


@dataclass(frozen=True)
class Search:
    """The `search` block of a study, resolved. study.json has the same fields.

    Attributes:
        space: key of job_conf -> a list of values, or {scale: [low, high]}.
        candidates: key -> value, for each; all methods try the same ones.
        by: the metric that decides: its name, or {name: min}.
        methods: the keys of the grid whose values get a search of their own.
        length: the steps or rounds of a full run; None unless the spec gives one such number.
        race: only candidates that can still win get more than one run.
        tune_on: key of the grid -> the labels of the values at which candidates are ranked.
        averaged: the keys whose values are averaged like seeds, because `tune_on` names their axis.
        for_attacker: True if only attack keys are searched, for the worst score. Divergence then wins.
    """

    space: Mapping[str, Any]
    candidates: Sequence[Mapping[str, Any]]
    seed: int
    by: Any
    worst_over: str | None
    methods: Sequence[str]
    length: int | None = None
    race: bool = False
    tune_on: Mapping[str, Sequence[str]] = field(default_factory=dict)
    averaged: Sequence[str] = ()
    for_attacker: bool = False

    def method_of(self, labels: Mapping[str, str]) -> str:
        """Return the name of a cell's method."""
        return ", ".join(labels.get(key, "") for key in self.methods)


@dataclass(frozen=True)
class Study:
    """A comparison: every combination of the values of its axes, but for those that are excluded.

    Attributes:
        exclude: {key: value} or {key: [values]}; a cell that has all of one of them is left out.
        only: {key: [value]}; a cell that lacks one of them is left out.
        tune: {over, by, worst_over}, or None.
        search: its candidates are one of the axes; None without one.
        parallel: runs at once on a host; None: as many as fit.
        on_workers: whether each job is a simulation on a host of the workers, instead of on this machine.
        file_values: see `Document`. A value from a file is called by the file's name.
        omitted: name of a combination -> the keys that do not apply to it.
        skipped: names of the combinations that are beyond their aggregator's bound.
        unattacked: names of the combinations that have an attack and zero attackers.
    """

    axes: tuple[Axis, ...]
    exclude: tuple[Mapping[str, Any], ...] = ()
    only: Mapping[str, Any] = field(default_factory=dict)
    tune: Mapping[str, Any] | None = None
    parallel: int | None = None
    on_workers: bool = False
    search: Search | None = None
    file_values: Mapping[str, Mapping[str, Any]] = field(default_factory=dict, compare=False)
    skipped: frozenset[str] = frozenset()
    unattacked: frozenset[str] = frozenset()
    omitted: Mapping[str, Sequence[str]] = field(default_factory=dict)
    cells: tuple[Cell, ...] = field(init=False, repr=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "cells", tuple(self._cells()))

    @property
    def keys(self) -> list[str]:
        """Keys of the axes, in order."""
        return [key for axis in self.axes for key in axis.values]

    @property
    def methods(self) -> list[NamedMethod]:
        """The entries of `study.methods`."""
        return [method for axis in self.axes for method in axis.methods]

    @property
    def conf_keys(self) -> list[str]:
        """Keys of job_conf that an axis or a method sets."""
        keys = [key for axis in self.axes if not axis.methods for key in axis.values]
        return [*keys, *(key for method in self.methods for key in method.settings)]

    @property
    def size(self) -> int:
        """Number of combinations, excluded ones too."""
        return math.prod(map(len, self.axes))

    def labels(self) -> dict[str, list[str]]:
        """Return the short text of every value of each key."""
        return {key: self._texts(key, axis.values[key]) for axis in self.axes for key in axis.values}

    def _texts(self, key: str, values: Sequence[Any]) -> list[str]:
        if key == METHOD and self.methods:
            return list(values)
        texts, files = short_values(values), self.file_values.get(key, {})
        named = [
            next((name for name in files if files[name] == value), text)
            for value, text in zip(values, texts, strict=True)
        ]
        return named if len(set(named)) >= len(set(texts)) else texts

    def varied(self, method: NamedMethod) -> frozenset[str]:
        """Return the searched keys, and those on which the cells of a method have several values."""
        labels = [cell.labels for cell in self.cells if cell.method is method]
        keys = {key for each in labels for key in each if each[key] != labels[0].get(key)}
        return frozenset(keys).union(self.search.space if self.search else ())

    def excluding(self, rule: Mapping[str, Any]) -> int:
        """Return how many combinations a part of `exclude` matches."""
        return sum(matches(rule, cell.values) for cell in self._every)

    def labels_of(self, names: frozenset[str]) -> list[dict[str, str]]:
        """Return the labels of the named combinations."""
        return [cell.labels for cell in self._chosen if cell.name in names]

    def _cells(self) -> list[Cell]:
        if self.size > MAX_CELLS:
            return []
        cells = [cell for cell in self._chosen if cell.name not in self.skipped]
        if not self.unattacked:
            return cells
        merged = (cell.without_attack() if cell.name in self.unattacked else cell for cell in cells)
        return list({cell.name: cell for cell in merged}.values())

    @cached_property
    def _chosen(self) -> list[Cell]:
        """The combinations that `only` and `exclude` leave, each without its omitted keys."""
        cells = [cell for cell in self._every if matches(self.only, cell.values)]
        cells = [cell for cell in cells if not any(matches(rule, cell.values) for rule in self.exclude)]
        reduced = (cell.without(self.omitted.get(cell.name, ())) for cell in cells)
        return list({(cell.name, repr(cell.settings)): cell for cell in reduced}.values()) if self.omitted else cells

    @cached_property
    def _every(self) -> list[Cell]:
        labels = self.labels()
        found = []
        for indices in itertools.product(*(range(len(axis)) for axis in self.axes)):
            chosen = [(key, axis, index) for axis, index in zip(self.axes, indices, strict=True) for key in axis.values]
            found.append(
                Cell.of(
                    values={key: axis.values[key][index] for key, axis, index in chosen},
                    labels={key: labels[key][index] for key, _, index in chosen},
                    origin={key: axis.origin[key] + (() if axis.drawn else (index,)) for key, axis, index in chosen},
                    method=next((axis.methods[index] for _, axis, index in chosen if axis.methods), None),
                )
            )
        return found


def _cell_name(labels: Mapping[str, str], method: NamedMethod | None = None) -> str:
    labels = {**labels, METHOD: method.word} if method else labels
    words = short_keys(list(labels))
    return folder_name(",".join(f"{words[key]}={text}" for key, text in labels.items()))


def without_attack(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels of a cell with `none` for the attack and its parameters."""
    return {key: "none" if key.partition(".")[0] == "attack" else text for key, text in labels.items()}


def combined(
    job_conf: Mapping[str, Any],
    settings: Mapping[str, Any],
    folder: Path,
    rules: tuple[int, ...],
    whole: Sequence[str] = (),
) -> dict[str, Any]:
    """Return the job_conf of a cell that has these settings.

    Args:
        rules: the release that ran the study. Earlier ones kept fewer of the parameters in job_conf.
        whole: the keys whose values are files. Only a file of an algorithm keeps parameters of the one it replaces.
    """
    conf = laid(job_conf, settings, folder) if rules < (0, 12, 0) else _merged(job_conf, settings, folder, whole)
    old = {key: value for key, value in job_conf.items() if key not in whole or key == "algorithm"}
    keys = [key for key in settings if rules >= KEEPS_PARAMETERS or key == "algorithm"]
    return with_kept_parameters(old, conf, keys, folder)


def _merged(
    job_conf: Mapping[str, Any], settings: Mapping[str, Any], folder: Path, whole: Sequence[str]
) -> dict[str, Any]:
    """Like `laid`, but the same choice or `_target_`, or a plain mapping, is merged unless its key is in `whole`."""
    heads = (key.partition(".")[0] for key in (*settings, "algorithm", "aggregator"))
    groups = {key: key for key in heads if key.isidentifier()}
    groups |= {"server_attack": "attack"}
    files = {key: [file.stem for file in (folder / group).glob("*.yaml")] for key, group in groups.items()}
    names = {key: choices for key, group in groups.items() if (choices := [*registry.table(group), *files[key]])}
    old, new = (Node.of(Document("", {"job_conf": dict(each)})) for each in (job_conf, settings))
    name_choices(old.children["job_conf"], names)
    for key in replaced_work(settings, folder):
        remove(old.children["job_conf"], key, names)
    others = {}
    for key, value in settings.items():
        name = choice_of(new, key, names)
        is_scalar = "." in key and not isinstance(value, dict)
        is_whole = not value or is_scalar or key.partition(".")[0] in (*whole, *REPLACED, "tracker", "script")
        if is_whole or name != choice_of(old, key, names) or (key in names and not name):
            others[key] = new.children["job_conf"].children.pop(key).plain({})
    return laid(merge(old, new, names).plain({})["job_conf"], others, folder)


def laid(job_conf: Mapping[str, Any], settings: Mapping[str, Any], folder: Path | None = None) -> dict[str, Any]:
    """Return job_conf with other values for some keys.

    A choice replaces the one that was there with all its parameters. `optimizer.lr`, `optimizer.sgd.lr` and
    `optimizer: {lr: ...}` replace that parameter, wherever job_conf or another of the settings does. `folder` holds
    the user's group files.
    """
    conf = dict(job_conf)
    for key in [key for key in settings if key == "script.flags" or sets_parameters(key, settings[key], conf, folder)]:
        if isinstance(settings[key], dict):  # Each entry is a setting of its own.
            others = {name: value for name, value in settings.items() if name != key}
            settings = {f"{key}.{name}": value for name, value in settings[key].items()} | others
    for key, value in sorted(settings.items(), key=lambda pair: "." in pair[0]):
        group, _, below = key.partition(".")
        is_inline = f"{group}._target_" in conf or (isinstance(conf.get(group), dict) and "_target_" in conf[group])
        choice, parameter = ("", below) if is_inline else _split(key, folder)
        for other in [other for other in conf if other.partition(".")[0] == group]:
            named, written = ("", other.partition(".")[2]) if is_inline else _split(other, folder)
            within = written.startswith(f"{parameter}.") and other not in settings
            if not below or within or written == parameter:
                del conf[other]
                # `optimizer.adam.lr` may be the only key that chooses adam.
                if below and named and not choice and group != "recipe":
                    conf = {group: named} | conf
        if below and isinstance(conf.get(group), dict):
            conf[group] = _without(conf[group], parameter)
            if not conf[group]:
                del conf[group]
        conf[key] = value
    return conf


def sets_parameters(key: str, value: Any, job_conf: Mapping[str, Any], folder: Path | None = None) -> bool:
    """Return True for a setting such as `optimizer: {lr: 0.1}`, which leaves the choice as it is."""
    if not isinstance(value, dict) or not value or "_target_" in value:
        return False
    name, inner = next(iter(value.items()))
    is_choice = len(value) == 1 and (isinstance(inner, dict) or _split(f"{key}.{name}.any", folder)[0])
    is_object = isinstance(job_conf.get(key), dict) and "_target_" in job_conf[key]
    return not is_choice and (is_object or bool(registry.table(key)))


def _split(key: str, folder: Path | None) -> tuple[str, str]:
    """Return the choice that a dotted key names, or "", and its parameter."""
    group, _, below = key.partition(".")
    name, _, rest = below.partition(".")
    if rest and (name in registry.table(group) or (folder and os.path.isfile(folder / group / f"{name}.yaml"))):
        return name, rest
    return "", below


def _without(choice: Mapping[str, Any], parameter: str) -> dict[str, Any]:
    """Return {parameters} or {name: {parameters}} without one of them."""
    return {
        key: {name: each for name, each in value.items() if name != parameter}
        if isinstance(value, dict) and len(choice) == 1
        else value
        for key, value in choice.items()
        if key != parameter
    }


def matches(rule: Mapping[str, Any], settings: Mapping[str, Any]) -> bool:
    """Tell if a cell has all the values of a part of `exclude`; a name matches that choice with any parameters.

    A list matches a value that equals it, such as `model.hidden: [8, 8]`, or that equals one of its items.
    """
    return all(
        any(_same(one, settings[key]) for one in ([wanted, *wanted] if isinstance(wanted, list) else [wanted]))
        for key, wanted in rule.items()
    )


def _same(wanted: Any, value: Any) -> bool:
    if isinstance(wanted, str) and isinstance(value, dict) and len(value) == 1:
        return wanted in value
    return bool(_plain(wanted) == _plain(value)) and isinstance(wanted, bool) == isinstance(value, bool)


def _plain(value: Any) -> Any:
    """Return {name: {}} and {name: null} as the name alone."""
    if isinstance(value, dict) and len(value) == 1:
        [(name, inner)] = value.items()
        return value if inner else name
    return value


def short_keys(keys: Sequence[str]) -> dict[str, str]:
    """Return the last word of each key, and the whole key where others end in the same word."""
    last = Counter(key.rpartition(".")[2] for key in keys)
    return {key: word if last[word := key.rpartition(".")[2]] == 1 else key for key in keys}


def short_values(values: Sequence[Any]) -> list[str]:
    """Return a short text for each value of a key: `ctma.rfa` for {ctma: {base: rfa}}, `last` for /runs/last.

    A parameter that is a bool has its name: `learn.asynchronous=true`.

    Texts that would be equal name their parameters too, and have whole paths.
    """
    texts = [_short(value, named=False) for value in values]
    counts = Counter(texts)
    return [_short(value, named=True) if counts[text] > 1 else text for value, text in zip(values, texts, strict=True)]


def _short(value: Any, named: bool) -> str:
    if value is None:
        return "none"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return f"{value:g}" if float(f"{value:g}") == value else repr(value)
    if isinstance(value, list):
        return "+".join(_short(one, named) for one in value) or "none"
    if isinstance(value, dict):
        inner: Any = next(iter(value.values())) if len(value) == 1 else ""
        is_choice = inner is None or isinstance(inner, dict)
        parameters: dict[str, Any] = (inner or {}) if is_choice else value
        texts = {key: _short(each, named) for key, each in parameters.items()}
        said = [
            f"{key}={text}" if isinstance(parameters[key], bool) else f"{key}.{text}" if named else text
            for key, text in texts.items()
        ]
        return ".".join([*(value if is_choice else ()), *said])
    text = str(value)
    return text.rstrip("/").rpartition("/")[2] or text if _PATH.search(text) and not named else text


def folder_name(text: str) -> str:
    """Return a text as the name of a folder: letters, digits and `._=,+-`; long or changed ones end in a digest."""
    safe = re.sub(r"[^A-Za-z0-9._=,+-]+", "_", text)
    if safe == text and len(text) <= MAX_NAME:
        return text
    digest = hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:8]
    room, seed = MAX_NAME - 9, re.search(r",seed=\d{1,20}(?=,|$)", safe)
    kept = seed[0] if seed and seed.end() > room else ""
    return f"{safe[: room - len(kept)]}{kept}-{digest}"
