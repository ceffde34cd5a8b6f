"""Inferred settings, and the hidden differences between jobs that are compared."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from typing import Any

from kuiper.results.display_names import METHOD
from kuiper.results.notes import first_few

_CONDITIONS = {"buffers": "if the model has BatchNorm", "algorithm.weighting": "if the clients differ in size"}


@dataclass(frozen=True)
class Setting:
    """The value that a job uses for a key of job_conf. `kuiper.config.inferred` determines it.

    Attributes:
        reason: a phrase that explains the value.
        cause: the key whose choice has replaced the written or usual value; "" if none has.
        matters: False if another value would give the same results; None if only building the job can tell.
        is_inherent: True if the value is part of the definition of a built-in method.
    """

    key: str
    value: str
    reason: str = ""
    cause: str = ""
    matters: bool | None = True
    is_inherent: bool = False

    def __str__(self) -> str:
        condition = f", {_CONDITIONS[self.key]}" if self.matters is None else ""
        return f"{self.value}{condition}" + (f": {self.reason}" if self.reason else "")


Settings = Mapping[str, Setting]
"""The settings of one job, by key."""
Compared = tuple[Mapping[str, Any], Settings]
"""The resolved configuration of a job, and its settings."""


@dataclass(frozen=True)
class Difference:
    """An inferred value that differs between jobs and can affect their results.

    Attributes:
        jobs: the indices of the jobs on both sides.
        is_inherent: True if only built-in methods cause it, by their definition. That needs a note, but no warning.
    """

    key: str
    jobs: tuple[int, ...]
    fact: str
    advice: str
    is_inherent: bool

    @property
    def text(self) -> str:
        """The difference, and the line that removes it."""
        return f"{self.fact} {self.advice}"


def as_record(settings: Settings) -> list[dict[str, Any]]:
    """Return settings as the entry `settings` of a run's `start` event."""
    return [asdict(each) for each in settings.values()]


def recorded(event: Mapping[str, Any]) -> Settings:
    """Return the settings in a `start` event. Runs before 0.8.0 have none."""
    names = {each.name for each in fields(Setting)}
    return {
        each["key"]: Setting(**{name: each[name] for name in names & each.keys()}) for each in event.get("settings", ())
    }


def hidden_differences(jobs: Sequence[Compared]) -> list[Difference]:
    """Return the hidden differences between some jobs, at most one per key."""
    keys = dict.fromkeys(key for _, settings in jobs for key, each in settings.items() if each.cause)
    return [found for key in keys if (found := _difference(key, jobs))]


def _difference(key: str, jobs: Sequence[Compared]) -> Difference | None:
    used = {index: own[key] for index, (_, own) in enumerate(jobs) if key in own and own[key].matters is not False}
    changed = {index: each for index, each in used.items() if each.cause and not _is_label(each, jobs[index][0])}
    changed = {index: each for index, each in changed.items() if not each.is_inherent} or changed
    if not changed:
        return None
    first = next(iter(changed.values()))
    changed = {index: each for index, each in changed.items() if each.value == first.value}
    others = {index: each for index, each in used.items() if each.value != first.value}
    if not others:
        return None

    names = list(dict.fromkeys(_choice(jobs[index][0]["conf"], each.cause) for index, each in changed.items()))
    values = list(dict.fromkeys(each.value for each in others.values()))
    value = values[0] if (key, first.value) == ("task", "custom") else first.value  # That task has no metrics.
    is_certain = all(any(each.matters for each in side.values()) for side in (changed, others))
    fact = (
        f"The jobs differ in {key}: it is {first.value} with {first_few(names)} ({first.reason}), "
        f"but {' or '.join(values)} otherwise. "
        f"This affects the results{'' if is_certain else ' ' + _CONDITIONS[key]}."
    )
    advice = f"To compare only the methods, write {equalizing_line(key, value, [config for config, _ in jobs])}."
    return Difference(key, tuple(sorted({*changed, *others})), fact, advice, first.is_inherent)


def equalizing_line(key: str, value: str, configs: Sequence[Mapping[str, Any]]) -> str:
    """Return the line that sets a value for all jobs, and its place. An axis of choices drops those in job_conf."""
    group, _, parameter = key.partition(".")
    if not (parameter and any({group, METHOD} & {*config["job"].get("cell", {})} for config in configs)):
        return f"`{key}: {value}` in job_conf"
    if all(parameter in config["conf"][group] for config in configs):
        return f"`{key}: [{value}]` in study.grid"
    return f"`{parameter}: {value}` in each {group} of the study that has this parameter"


def _is_label(setting: Setting, config: Mapping[str, Any]) -> bool:
    """Return True if the setting is an axis of the job's study, and the job's label shows the value that it uses."""
    name, cell = setting.key.rpartition(".")[2], config["job"].get("cell", {})
    return any(axis.rpartition(".")[2] == name and label == setting.value for axis, label in cell.items())


def _choice(conf: Mapping[str, Any], key: str) -> str:
    """Return a key with the name of its choice, such as "aggregator mine.mean"."""
    choices = conf[key] if isinstance(conf.get(key), list) else [conf.get(key, "")]
    names = (each.get("_name_", each.get("_target_")) if isinstance(each, Mapping) else each for each in choices)
    return f"{key} {' + '.join(map(str, names))}".strip()
