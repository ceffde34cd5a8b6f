"""The fourth step: lay the spec's values over the composed defaults, and resolve the references."""

import re
from collections.abc import Iterator
from copy import deepcopy
from typing import Any

from kuiper import registry
from kuiper.config import advice, pretrained, tree
from kuiper.config.choices import Choice
from kuiper.config.composition.draft import Draft
from kuiper.config.composition.groups import REFERENCE_REMEDY, Composed
from kuiper.config.references import References
from kuiper.results.seed_references import PLACEHOLDER
from kuiper.results.variables import VARIABLE
from kuiper.spec.schema import Key

_SEED_REFERENCE = re.compile(r"\$\{[^}]*\bseed\b")


def resolve(draft: Draft, composed: Composed, values: dict[str, Any]) -> dict[str, Any]:
    """Fill in `composed.conf`. Return it once more with a placeholder as its seed; {} if nothing refers to the seed."""
    conf, malformed = composed.conf, {}
    if "algorithm" in composed.parameters:
        _limit_default_cohort(conf["algorithm"], values.get("num_workers"))
    for path, value in _settings(draft, conf, composed.parameters, values):
        if reason := tree.assign(conf, path, value):
            malformed[".".join(path)] = reason
    name = draft.spec.job_name.partition("/")[0]
    References(conf, composed.choices, composed.parameters, draft.known.folder, name).rewrite()
    draft.unresolved = deepcopy(conf) if VARIABLE.search(repr(conf)) else {}
    without_seed = conf | {"seed": PLACEHOLDER} if _SEED_REFERENCE.search(repr(conf)) else {}
    tree.resolve(without_seed, draft.spec.secrets)
    without_seed.pop("tracker", None)  # Its options are not part of the configuration.
    for key, message in (malformed | tree.resolve(conf, draft.spec.secrets)).items():
        draft.report(key, message, REFERENCE_REMEDY)
        draft.good.discard(key.partition(".")[0])
    return without_seed


def _limit_default_cohort(algorithm: dict[str, Any], clients: Any) -> None:
    """Lower the built-in default for the clients of a round, or at work at once, to the clients that there are."""
    if type(clients) is not int or clients < 1 or "_cohort_" not in algorithm:
        return
    for name in (algorithm["_cohort_"], "concurrency"):
        defaults = [each[name] for each in registry.table("algorithm").values() if name in each]
        if algorithm.get(name) in defaults:
            algorithm[name] = min(algorithm[name], clients)


def _settings(
    draft: Draft, conf: dict[str, Any], keys: dict[str, dict[str, Key]], values: dict[str, Any]
) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the path and value of each setting that overrides a default; report unknown parameters."""
    for name, value in values.items():
        yield (name,), registry.as_list(value) if name == "pre_aggregator" else value
    for group, known in keys.items():
        choice = draft.choice(group)
        for name, value in () if choice.is_inline else _merged(choice, known, conf[group]).items():
            if name in known:
                yield (group, name), value
            else:
                remedy = advice.for_parameter(
                    group, choice.name, name, draft.spec.job_conf, draft.known, draft.is_option(f"{group}.{name}")
                )
                draft.report(f"{group}.{name}", f"is not a parameter of {choice.name}", remedy)


def _merged(choice: Choice, keys: dict[str, Key], defaults: dict[str, Any]) -> dict[str, Any]:
    """Return the parameters of a choice, without the nulls that mean "absent".

    A dotted parameter, such as `lora.r` or `hidden.0`, moves into the value that it belongs to, or into its default.
    """
    merged = dict(choice.parameters)
    for name in choice.parameters:
        outer, _, inner = str(name).partition(".")
        index, _, below = inner.partition(".")
        if inner and outer in keys and keys[outer].kind == "mapping" and isinstance(merged.get(outer), dict | None):
            mapping, value = merged.get(outer, defaults.get(outer)), merged.pop(name)
            if name in choice.nulls and pretrained.refuses_null(defaults, name):
                merged[outer] = mapping and {key: item for key, item in mapping.items() if key != inner}
            else:
                merged[outer] = _updated(mapping or {}, inner, value)
        elif index.isdecimal() and isinstance(items := merged.get(outer, defaults.get(outer)), list):
            if (at := int(index)) < len(items) and (not below or isinstance(items[at], dict)):
                item = _updated(items[at], below, merged.pop(name)) if below else merged.pop(name)
                merged[outer] = [*items[:at], item, *items[at + 1 :]]
        elif name in choice.nulls and not (name in keys and keys[name].null):
            del merged[name]
    return merged


def _updated(mapping: dict[str, Any], key: str, value: Any) -> dict[str, Any]:
    """Return a mapping with a value at a key, whose dots lead into the mappings that exist."""
    first, _, rest = key.partition(".")
    if rest and key not in mapping and isinstance(mapping.get(first), dict):
        return mapping | {first: _updated(mapping[first], rest, value)}
    return mapping | {key: value}
