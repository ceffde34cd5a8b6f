"""The fifth step: check each value and each choice by itself."""

from typing import Any

from kuiper.config import inline, nested, targets, trackers
from kuiper.config.bounds.topology import read_edges
from kuiper.config.composition.draft import Draft
from kuiper.config.composition.groups import Composed
from kuiper.config.metadata import CARRIED, MISSING
from kuiper.config.signatures import call_of
from kuiper.spec import schema
from kuiper.spec.schema import VALUES, Key, Problem


def check_values(draft: Draft, conf: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Check and convert the plain values. Return the options of the trackers, which `conf` does not keep."""
    options: dict[str, dict[str, Any]] = {}
    if "tracker" in draft.good:
        conf["tracker"], options = trackers.split(conf["tracker"], draft.report)
    for name, key in VALUES.items():
        if name not in draft.good or name in draft.chosen:
            continue
        if key.required and conf[name] in (None, MISSING):
            draft.report(name, "is missing", f"add `{name}: ...` to job_conf: {key.doc}")
            draft.good.discard(name)
            continue
        conf[name], wrong = schema.check(key, conf[name])
        if wrong:
            near = f"{schema.nearest(conf[name], key.choices, key.also)}; " if key.choices else ""
            draft.report(name, wrong, f"{near}{name}: {key.doc}")
            draft.good.discard(name)
    return options


def check_choices(draft: Draft, composed: Composed) -> None:
    """Check the choices of the groups and those within values, and keep of each what a process needs."""
    conf = composed.conf
    for group in sorted(set(composed.parameters) & draft.good):
        _check_group(draft, group, conf[group], composed.parameters[group])
    resolver = nested.Resolver(draft.known, draft.spec, draft.report)
    if "pre_aggregator" in draft.good:
        conf["pre_aggregator"] = [
            resolver.resolve("pre_aggregator", f"pre_aggregator.{index}", word)
            for index, word in enumerate(conf["pre_aggregator"])
        ]
        if None in conf["pre_aggregator"]:
            draft.good.discard("pre_aggregator")
    if "server_attack" in draft.good and conf["server_attack"] is not None:
        conf["server_attack"] = resolver.resolve("attack", "server_attack", conf["server_attack"])
        if conf["server_attack"] is None:
            draft.good.discard("server_attack")
    if "topology" in draft.good and not read_edges(conf["topology"], draft.spec.path.parent, draft.report):
        draft.good.discard("topology")


def _check_group(draft: Draft, group: str, conf: dict[str, Any], keys: dict[str, Key]) -> None:
    """Check a group's parameters and targets; leave what a process needs of it."""
    name, is_inline = draft.choice(group).name, draft.choice(group).is_inline
    before = len(draft.problems)
    _check_parameters(draft, group, conf, keys)
    if len(draft.problems) == before:
        _check_combinations(draft, group, conf)
    for fault in inline.faults(group, conf) if is_inline else ():
        draft.report(*fault)
    _check_targets(draft, group, conf)
    if len(draft.problems) > before or not nested.Resolver(draft.known, draft.spec, draft.report).rules(conf, group):
        draft.good.discard(group)
    kept = {key: conf[key] for key in CARRIED if key in conf} | {key: conf[key] for key in keys}
    conf.clear()
    conf.update({"_name_": name} | kept)


def _check_parameters(draft: Draft, group: str, conf: dict[str, Any], keys: dict[str, Key]) -> None:
    name, is_inline, file = draft.choice(group).name, draft.choice(group).is_inline, draft.file(group)
    for key, allowed in keys.items():
        conf[key], wrong = (conf[key], "") if is_inline else schema.check(allowed, conf[key])
        called, remedy = f"job_conf.{group}.{key}", f"correct it, or leave it out for the default of {group} {name}"
        location = draft.choice(group).locations.get(key, file)
        if conf[key] == MISSING:
            wrong, location = "is missing", draft.choice(group).location
            called, remedy = draft.spec.missing(group, name, key)
        if wrong:
            if allowed.choices:
                words = conf[key] if isinstance(conf[key], list) else [conf[key]]
                word = next((one for one in words if one not in allowed.choices), "")
                remedy = f"{schema.nearest(word, allowed.choices)}; or {remedy}"
            draft.problems.append(Problem(location, called, wrong, remedy))
            conf[key] = None


def _check_targets(draft: Draft, group: str, conf: dict[str, Any]) -> None:
    name, is_inline, file = draft.choice(group).name, draft.choice(group).is_inline, draft.file(group)
    for target in targets.mentioned(conf):
        call = (inline.call_of if is_inline else call_of)(group, conf) if target == conf.get("_target_") else None
        message, remedy = targets.refusal(target, draft.spec.allow, draft.spec.path.parent, call)
        if message and target not in nested.own_targets(conf):
            draft.report(group, message, remedy)
        elif message:
            key = f"job_conf.{group}._target_" if is_inline else f"{group}.{name}._target_"
            draft.problems.append(Problem(file, key, message, remedy))


def _check_combinations(draft: Draft, group: str, conf: dict[str, Any]) -> None:
    """Check parameters that need others within bounds: nesterov needs a momentum."""
    for name, others in (conf.get("_goes_with_") or {}).items():
        for other, (low, high) in others.items() if conf[name] else ():
            bound = Key("float", low=low, high=high)
            if schema.check(bound, conf[other])[1]:
                message = f"is {schema.shown(conf[name])}, and {other} is {schema.shown(conf[other])}, which must then "
                draft.report(
                    f"{group}.{name}",
                    f"{message}be {schema.expects(bound)}",
                    f"correct {other}, or leave {name} out",
                )
