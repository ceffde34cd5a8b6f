"""Choices within a choice: the rule that CTMA wraps, and a list of pre-aggregators."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from kuiper import registry
from kuiper.config import inline, metadata, targets, tree
from kuiper.config.choices import Catalogue
from kuiper.config.metadata import CARRIED, MISSING
from kuiper.config.signatures import call_of
from kuiper.errors import SpecError
from kuiper.spec import schema
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report

DEPTH = 8


@dataclass(frozen=True)
class Resolver:
    """Resolves the nested choices of one spec, and reports their problems."""

    known: Catalogue
    spec: Spec
    report: Report

    def resolve(self, group: str, key: str, word: Any, depth: int = 0) -> dict[str, Any] | None:
        """Resolve `name`, `{name: {parameter: value}}` or `{_target_: ...}` below a key; None where something is wrong.

        Args:
            group: 'aggregator', 'pre_aggregator' or 'attack'.
            key: where it stands in job_conf, for reports.
        """
        made = self._inline(group, key, word) if inline.is_inline(word) else self._named(group, key, word, depth)
        return made if made and self.rules(made, key, depth) else None

    def rules(self, conf: dict[str, Any], key: str, depth: int = 0) -> bool:
        """Replace the words of parameters that are rules by what they come to; whether all could be."""
        good = True
        for parameter in conf.get("_rules_") or ():
            if conf[parameter] is None:  # its default, which the target knows
                continue
            conf[parameter] = self.resolve("aggregator", f"{key}.{parameter}", conf[parameter], depth + 1)
            good &= conf[parameter] is not None
        return good

    def _named(self, group: str, key: str, word: Any, depth: int) -> dict[str, Any] | None:
        try:
            name, given = registry.split(word)
        except SpecError as error:
            self.report(key, f"is {schema.shown(word)}, and must be a choice", error.remedy)
            return None
        files = self.known.files[group]
        if name not in files:
            remedy = registry.elsewhere(group, name) or schema.nearest(name, files)
            self.report(key, f"is {schema.shown(name)}, and there is no such {group}", remedy)
            return None
        if depth > DEPTH:
            self.report(key, f"is a rule within more than {DEPTH} others", "write it flatter")
            return None
        if files[name] in self.known.broken:
            return None
        try:
            conf, wrong = tree.choice(group, name, self.known.folder) or {}, []
        except SpecError as error:
            self.report(key, f"does not compose: {error.message}", f"correct {files[name]}")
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
        wrong += self._refusals(group, conf)
        wrong += [(parameter, f"of {files[name]} {message}", remedy) for parameter, message, remedy in faults]
        for parameter, message, remedy in wrong:
            self.report(f"{key}.{parameter}" if parameter else key, message, remedy)
        return None if wrong else {"_name_": name} | conf

    def _inline(self, group: str, key: str, word: dict[str, Any]) -> dict[str, Any] | None:
        conf = inline.as_group(group, word)
        wrong = [*metadata.faults(group, conf)]
        wrong += [(name.partition(".")[2], message, remedy) for name, message, remedy in inline.faults(group, conf)]
        wrong = wrong or list(self._refusals(group, conf))
        for parameter, message, remedy in wrong:
            self.report(f"{key}.{parameter}", message, remedy)
        kept = {name: value for name, value in conf.items() if name in CARRIED or not name.startswith("_")}
        return None if wrong else {"_name_": conf["_target_"]} | kept

    def _refusals(self, group: str, conf: dict[str, Any]) -> Iterator[tuple[str, str, str]]:
        for target in own_targets(conf):
            call = call_of(group, conf) if target == conf.get("_target_") else None
            message, remedy = targets.refusal(target, self.spec.allow, self.spec.path.parent, call)
            if message:
                yield "_target_", message, remedy


def own_targets(conf: dict[str, Any]) -> list[Any]:
    """Return the targets of a choice without those of the rules within it, which `rules` checks under their keys."""
    inner = conf.get("_rules_") or ()
    return list(targets.mentioned({key: value for key, value in conf.items() if key not in inner}))
