"""Choices within a choice: the rule that CTMA wraps, and a list of pre-aggregators."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.config import inline, metadata, targets, tree
from kuiper.config.choices import Catalogue
from kuiper.config.metadata import CARRIED, MISSING
from kuiper.config.signatures import call_of
from kuiper.errors import SpecError
from kuiper.spec import schema
from kuiper.spec.problems import Report

DEPTH = 8


def resolve(
    group: str,
    key: str,
    word: Any,
    known: Catalogue,
    allow: Sequence[str],
    folder: Path,
    report: Report,
    depth: int = 0,
) -> dict[str, Any] | None:
    """Resolve `name`, `{name: {parameter: value}}` or `{_target_: ...}` below a key; None where something is wrong.

    Args:
        group: 'aggregator', 'pre_aggregator' or 'attack'.
        key: where it stands in job_conf, for reports.
        allow, folder: of the spec, as `targets.refusal` takes them.
    """
    if inline.is_inline(word):
        made = _named_inline(group, key, word, allow, folder, report)
        return made if made and rules(made, key, known, allow, folder, report, depth) else None
    try:
        name, given = registry.split(word)
    except SpecError as error:
        report(key, f"is {schema.shown(word)}, and must be a choice", error.remedy)
        return None
    files = known.files[group]
    if name not in files:
        report(
            key,
            f"is {schema.shown(name)}, and there is no such {group}",
            registry.elsewhere(group, name) or schema.nearest(name, files),
        )
        return None
    if depth > DEPTH:
        report(key, f"is a rule within more than {DEPTH} others", "write it flatter")
        return None
    if files[name] in known.broken:
        return None
    try:
        conf, wrong = tree.choice(group, name, known.folder) or {}, []
    except SpecError as error:
        report(key, f"does not compose: {error.message}", f"correct {files[name]}")
        return None
    faults, keys = metadata.checked(group, conf)
    for parameter in given:
        if parameter not in keys and not faults:
            wrong.append((parameter, f"is not a parameter of {name}", schema.nearest(parameter, keys)))
    conf = {parameter: value for parameter, value in conf.items() if parameter in (*CARRIED, *keys)}
    conf |= {parameter: value for parameter, value in given.items() if parameter in keys}
    for parameter, allowed in keys.items():
        conf[parameter], said = schema.check(allowed, conf[parameter])
        if conf[parameter] == MISSING:
            said = "is missing"
        if said:
            wrong.append((parameter, said, f"correct it, or leave it out for the default of {name}"))
    for target in own_targets(conf):
        call = call_of(group, conf) if target == conf.get("_target_") else None
        message, remedy = targets.refusal(target, allow, folder, call, here=False)
        if message:
            wrong.append(("_target_", message, remedy))
    wrong += [(parameter, f"of {files[name]} {message}", remedy) for parameter, message, remedy in faults]
    for parameter, message, remedy in wrong:
        report(f"{key}.{parameter}" if parameter else key, message, remedy)
    if wrong:
        return None
    made = {"_name_": name} | conf
    return made if rules(made, key, known, allow, folder, report, depth) else None


def _named_inline(
    group: str, key: str, word: dict[str, Any], allow: Sequence[str], folder: Path, report: Report
) -> dict[str, Any] | None:
    """Resolve a choice that names its own target; None where something is wrong."""
    conf = inline.as_group(group, word)
    wrong = [*metadata.faults(group, conf)]
    wrong += [(name.partition(".")[2], message, remedy) for name, message, remedy in inline.faults(group, conf)]
    for target in () if wrong else own_targets(conf):
        call = call_of(group, conf) if target == conf["_target_"] else None
        message, remedy = targets.refusal(target, allow, folder, call, here=False)
        wrong += [("_target_", message, remedy)] if message else []
    for parameter, message, remedy in wrong:
        report(f"{key}.{parameter}", message, remedy)
    kept = {name: value for name, value in conf.items() if name in CARRIED or not name.startswith("_")}
    return None if wrong else {"_name_": conf["_target_"]} | kept


def own_targets(conf: dict[str, Any]) -> list[Any]:
    """Return the targets of a choice without those of the rules within it, which `rules` checks under their keys."""
    inner = conf.get("_rules_") or ()
    return list(targets.mentioned({key: value for key, value in conf.items() if key not in inner}))


def rules(
    conf: dict[str, Any], key: str, known: Catalogue, allow: Sequence[str], folder: Path, report: Report, depth: int = 0
) -> bool:
    """Replace the words of parameters that are rules by what they come to; whether all could be."""
    good = True
    for parameter in conf.get("_rules_") or ():
        if conf[parameter] is None:  # its default, which the target knows
            continue
        conf[parameter] = resolve(
            "aggregator", f"{key}.{parameter}", conf[parameter], known, allow, folder, report, depth + 1
        )
        good &= conf[parameter] is not None
    return good
