"""Finds values that a spec or its command line sets, and that none of its jobs uses."""

import math
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import product
from typing import Any

import yaml

from kuiper import registry
from kuiper.config import targets, tree
from kuiper.config.choices import Catalogue, catalogue
from kuiper.errors import SpecError
from kuiper.spec import schema
from kuiper.spec.job import Spec
from kuiper.spec.kept_parameters import LOCAL_WORK, open_parameters
from kuiper.spec.merge import Node
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.spec.source import OVERRIDES

_INHERITED, _IN_SPEC, _COMMAND_LINE = range(3)
_UNUSED = "no job uses it"


@dataclass(frozen=True)
class _Leaf:
    """A written parameter. Its `name` has dots if it lies within a mapping."""

    group: str
    name: str
    value: Any
    location: str

    @property
    def key(self) -> str:
        return f"{self.group}.{self.name}"

    def problem(self, reason: str, remedy: str) -> Problem:
        return Problem(self.location, self.key, f"is {_yaml(self.value)}, but {_UNUSED}: {reason}", remedy)


@dataclass(frozen=True)
class _Job:
    """One job, with its resolved job_conf and the last written value of each parameter."""

    spec: Spec
    conf: Mapping[str, Any]
    written: dict[str, _Leaf]

    def choice_with(self, leaf: _Leaf) -> dict[str, Any]:
        """Return the resolved choice that has this parameter and leaves its value open, or {}."""
        choices = [one for one in registry.as_list(self.conf.get(leaf.group)) if isinstance(one, dict)]
        name = leaf.name.partition(".")[0]
        return next((one for one in choices if "_name_" in one and name in self._parameters(leaf.group, one)), {})

    def _parameters(self, group: str, choice: Mapping[str, Any]) -> set[str]:
        folder = self.spec.path.parent
        if not choice.get("_inline_"):
            return open_parameters(group, choice["_name_"], folder / "groups")[1]
        target = choice["_target_"]
        names = {*choice, *targets.constructor_names(target, folder), *(targets.parameters(target, folder) or ())}
        return {name for name in names if not targets.lacks_parameter(target, name, folder)}

    def uses(self, leaf: _Leaf) -> bool:
        """Return True if this job has the written value, or a default that equals it."""
        other = self.written.get(leaf.key)
        return bool(other.value == leaf.value if other else self.choice_with(leaf).get(leaf.name) == leaf.value)

    def loses(self, leaf: _Leaf) -> bool:
        """Return True if this job's choice would run with its default in place of a written value."""
        document, setting = self.spec.document, self.spec.job_conf.get(leaf.group)
        if leaf.value is None or self.overwriting(leaf) or ("job_conf", f"~{leaf.key}") in document.locations:
            return False
        if setting is None or setting in document.file_values.get(leaf.group, {}).values():  # A file is a whole value.
            return False
        choice = self.choice_with(leaf)
        return bool(choice) and not self.uses(leaf) and leaf.name not in switched_off(leaf.group, choice)

    def overwriting(self, leaf: _Leaf) -> _Leaf | None:
        """Return the value that this job writes for a parameter, for the mapping around it, or in its place."""
        names = [leaf.name, leaf.name.partition(".")[0], *(LOCAL_WORK if leaf.name in LOCAL_WORK else ())]
        return next(filter(None, (self.written.get(f"{leaf.group}.{name}") for name in names)), None)

    def precedence(self, location: str) -> int:
        if location.startswith((*OVERRIDES, "--set ")):
            return _COMMAND_LINE
        return _IN_SPEC if self.spec.document.name in (location, location.rpartition(":")[0]) else _INHERITED

    def is_merged_after(self, leaf: _Leaf, other: _Leaf) -> bool:
        """Return True if the defaults list merges the file of `leaf` after that of `other`."""
        order = {name: index for index, name in enumerate(self.spec.document.files)}
        return order.get(leaf.location.rpartition(":")[0], -1) > order.get(other.location.rpartition(":")[0], math.inf)

    def inherits(self, leaf: _Leaf, other: _Leaf) -> bool:
        """Return True if `leaf` is in a file that builds on the file of `other`."""
        return self.is_merged_after(leaf, other) and self.precedence(leaf.location) >= self.precedence(other.location)


def unused_values(spec: Spec, jobs: Sequence[tuple[Spec, Mapping[str, Any]]]) -> list[str]:
    """Return a warning for each written parameter that no job uses.

    Args:
        jobs: the spec and the resolved configuration of every job of `spec`.

    Raises:
        InvalidSpec: an override sets a parameter that the file's study or another parameter excludes, or a choice
            would run with its default in place of a value that the spec wrote for the choice that it replaces.
    """
    if spec.variants:
        parts = (
            (each, [job for job in jobs if spec.variant_of(job[0].cell) is each]) for each in spec.variants.values()
        )
        lines = [unused_values(each, own) for each, own in parts if own]
        return [
            line if all(line in some for some in lines) else line.replace(_UNUSED, "some jobs do not use it", 1)
            for line in dict.fromkeys(line for some in lines for line in some)
        ]
    known = catalogue(spec.path.parent)
    every = [_Job(one, config["conf"], _written(one, known)) for one, config in jobs]
    settings = [*spec.document.dropped, *spec.document.replaced.items()]
    replaced = [leaf for key, node in settings for leaf in _leaves(key, node, known)]
    written = _written(spec, known)
    kept = {leaf.key: leaf for leaf in replaced if leaf.value == written.get(leaf.key, leaf).value}
    base = {leaf.key: leaf for leaf in replaced} | written | kept  # A kept value was not typed with its new choice.
    lost = {key: problem for key, leaf in base.items() if (problem := _lost(leaf, every, known))}
    lost |= {problem.key: problem for problem in _lost_within(spec, every, known)}
    if lost and (spec.parent or not spec.is_of_stored_run):  # In a fork, only a new override can replace a choice.
        raise InvalidSpec(list(lost.values()))
    found = [lost.get(key) or _dropped(leaf, every) for key, leaf in base.items()]
    reported = {problem.key.partition(".")[0] for problem in found if problem}
    found += [_under_inherited_axis(key, spec, every[0]) for key in spec.job_conf if key not in reported]
    keeping: dict[tuple[str, str], list[_Job]] = {}
    for job in every:
        for leaf in job.written.values():
            keeping.setdefault((leaf.key, leaf.location), []).append(job)
    for (key, _), some in keeping.items():
        if all(_ignored(job.written[key], job, known) for job in some):
            problem = _ignored(some[0].written[key], some[0], known)
            if problem and problem.overrides:
                raise InvalidSpec([problem])
            found.append(problem)
    return [f"{problem.fault}; {problem.remedy}" for problem in found if problem]


def _written(spec: Spec, known: Catalogue) -> dict[str, _Leaf]:
    nodes = {key: Node.at(spec.document, value, "job_conf", key) for key, value in spec.job_conf.items()}
    return {leaf.key: leaf for key, node in nodes.items() for leaf in _leaves(key, node, known)}


def _leaves(key: str, node: Node, known: Catalogue) -> Iterator[_Leaf]:
    """Yield the parameters in one setting of job_conf, without the names of choices."""
    group, *path = key.split(".")
    if path and path[0] in known.files.get("attack" if group == "server_attack" else group, ()):
        path = path[1:] if path[1:] or isinstance(node.value, dict | None) else path
    if not path and group in known.numbers and isinstance(node.value, int | float):
        path = [known.numbers[group][1]]
    if path and not path[0].startswith("_"):
        yield _Leaf(group, ".".join(path), node.plain({}), node.location)
    elif not path:
        for item in node.value if isinstance(node.value, list) else [node]:
            for name, child in item.children.items():
                yield from _leaves(f"{key}.{name}", child, known)


def _under_inherited_axis(key: str, spec: Spec, job: _Job) -> Problem | None:
    """Return the problem of a value or a choice that a file sets for a key that its parent's study varies."""
    if "." in key or not job.spec.cell or key not in job.spec.cell.settings or spec.document.file_values.get(key):
        return None
    leaf, axis = (_Leaf(key, "", one.job_conf[key], one.location("job_conf", key)) for one in (spec, job.spec))
    return _overridden_by_axis(key, leaf, axis) if job.inherits(leaf, axis) else None


def _overridden_by_axis(key: str, leaf: _Leaf, axis: _Leaf) -> Problem:
    value = _yaml(leaf.value)
    message = f"is {value}, but the inherited study ({axis.location}) overrides it"
    remedy = f"change that axis in this file, as in `study: {{grid: {{{key}: [{value}]}}}}`, or write `study: null`"
    return Problem(leaf.location, key, message, remedy)


def _lost(leaf: _Leaf, jobs: Sequence[_Job], known: Catalogue) -> Problem | None:
    """Return the question whether a value also applies to the choices that have a parameter of its name."""
    if not (losing := [job for job in jobs if job.loses(leaf)]):
        return None
    first, value = losing[0], _yaml(leaf.value)
    choice, location = first.choice_with(leaf), first.spec.location("job_conf", leaf.group)
    names = " and ".join(dict.fromkeys(job.choice_with(leaf)["_name_"] for job in losing))
    message = f"is {value}, but {location} chooses {names}, where {leaf.name} may have another meaning or scale"
    remedy = f"to keep it, write `{leaf.name}: {value}` in that choice"
    if leaf.group in known.groups and len(losing) == len(jobs) and first.precedence(location) == _COMMAND_LINE:
        form = "the trailing argument" if first.spec.cell else "-o"
        remedy = f"to keep it, add {form} {shlex.quote(f'{leaf.key}={value}')}"
    default = f", such as the default of {choice['_name_']}, {_yaml(choice[leaf.name])}" if leaf.name in choice else ""
    return Problem(leaf.location, leaf.key, message, f"{remedy}; or give it another value{default}")


def _lost_within(spec: Spec, jobs: Sequence[_Job], known: Catalogue) -> Iterator[Problem]:
    """Yield the same question for the parameters of an inner aggregator, such as the `base` of `ctma`."""
    confs = [*spec.document.earlier, Node.at(spec.document, spec.job_conf, "job_conf")]
    leaves = [leaf for conf in confs for key, node in conf.children.items() for leaf in _leaves(key, node, known)]
    for leaf, job in product([leaf for leaf in leaves if isinstance(leaf.value, dict)], jobs):
        outer = job.choice_with(leaf)
        if leaf.name not in (outer.get("_rules_") or ()) or not (inner := outer[leaf.name]):
            continue
        own = job.written.get(leaf.key)
        for name, value in _inner_parameters(leaf.value).items():
            if inner.get(name, value) != value and name not in _inner_parameters(own and own.value):
                message = f"is {_yaml(value)}, but {inner['_name_']} would run with its default, {_yaml(inner[name])}"
                remedy = f"write the value where you choose it, as in `{_yaml({inner['_name_']: {name: value}})}`"
                yield Problem(leaf.location, f"{leaf.key}.{name}", message, remedy)


def _inner_parameters(word: Any) -> dict[str, Any]:
    """Return the parameters of `{name: {parameter: value}}`, or those beside a `_target_`."""
    values = word if isinstance(word, dict) else {}
    first = next(iter(values.values()), None)
    parameters = first if len(values) == 1 and isinstance(first, dict) else values
    return {name: value for name, value in parameters.items() if not str(name).startswith("_")}


def _dropped(leaf: _Leaf, jobs: Sequence[_Job]) -> Problem | None:
    """Return the problem of a value that reaches no job, unless it was replaced on purpose."""
    first = jobs[0]
    if all((other := job.overwriting(leaf)) and job.inherits(leaf, other) for job in jobs):
        return _overridden_by_axis(leaf.key, leaf, first.overwriting(leaf) or leaf)
    if any(job.uses(leaf) for job in jobs):
        return None
    location = first.spec.location("job_conf", leaf.group)
    reason = f"{location} replaces {leaf.group} with all its parameters"
    is_inherited = first.precedence(leaf.location) == _INHERITED
    if is_inherited and any((other := job.overwriting(leaf)) and job.is_merged_after(other, leaf) for job in jobs):
        return None  # The grid gives this parameter values of its own.
    if other := next(filter(None, (job.overwriting(leaf) for job in jobs)), None):
        if first.spec.cell and first.precedence(leaf.location) == first.precedence(other.location) == _COMMAND_LINE:
            argument = shlex.quote(f"{leaf.key}={_yaml(leaf.value)}")
            is_in_choice = any(job.spec.location("job_conf", leaf.group) == other.location for job in jobs)
            return leaf.problem(reason, f"to keep it, add the trailing argument {argument}") if is_in_choice else None
        if first.precedence(leaf.location) == _COMMAND_LINE > first.precedence(other.location):
            remedy = "change it there, or spell the key exactly as that axis does"
            raise InvalidSpec([leaf.problem(f"{other.location} sets {other.key}", remedy)])
        return None
    is_deliberate = first.precedence(location) > first.precedence(leaf.location)
    is_deliberate |= first.is_merged_after(replace(leaf, location=location), leaf)
    return None if is_deliberate else leaf.problem(reason, "remove it")


def switched_off(group: str, choice: Mapping[str, Any]) -> list[str]:
    """Return the parameters that a built-in choice ignores, such as local_steps beside local_epochs."""
    declared = registry.table(group).get(choice.get("_name_", ""), {}) if group in schema.GROUPS else {}
    conditions = declared.get("_only_with_", {})
    return [name for name in conditions if any(choice.get(key) != value for key, value in conditions[name].items())]


def _ignored(leaf: _Leaf, job: _Job, known: Catalogue) -> Problem | None:
    """Return the problem of a value that reaches a job, and has no effect there."""
    choice = job.conf.get(leaf.group)
    if leaf.group not in known.groups or not isinstance(choice, dict) or choice.get("_inline_"):
        return None
    declared: dict[str, Any] = {}
    with suppress(SpecError):  # A user's group file may only compose together with others.
        declared = tree.choice(leaf.group, choice["_name_"], known.folder) or {}
    if leaf.value is None:  # Any other value of an unknown parameter is an error of composition.
        names = {name for one in (choice, *registry.table(leaf.group).values()) for name in one}
        if leaf.name.partition(".")[0] in names:
            return None
        remedy = schema.nearest(leaf.name, [name for name in choice if not name.startswith("_")])
        return leaf.problem(f"{choice['_name_']} has no such parameter", remedy)
    for name, needed in declared.get("_only_with_", {}).get(leaf.name, {}).items():
        key = f"{leaf.group}.{name}"
        other = job.written.get(key)
        lead = job.precedence(leaf.location) - job.precedence((other or leaf).location)
        if choice.get(name) == needed or (lead < 0 and not job.is_merged_after(leaf, other or leaf)):
            continue
        override = f"{key}={_yaml(needed)}"
        reason = f"{key} is {_yaml(choice[name])}" + (f" ({other.location})" if other else "")
        problem = leaf.problem(reason, f"remove it, or add -o {shlex.quote(override)}")
        # The options that a stored run recalls have no "=". Such a run must stay valid.
        is_new_override = job.precedence(leaf.location) == _COMMAND_LINE and "=" in leaf.location
        return replace(problem, overrides=(override,)) if lead and is_new_override and not needed else problem
    return None


def _yaml(value: Any) -> str:
    return yaml.safe_dump([value], default_flow_style=True, sort_keys=False, width=math.inf).strip()[1:-1]
