"""Calls of the targets of each group, checked against their signatures."""

import difflib
import inspect
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from kuiper import registry
from kuiper.boundary.functions import Signature
from kuiper.spec import schema

_RULE = ("rows", "f")
_POSITIONAL = {
    "dataset": ("seed",),
    "partition": ("labels", "nodes", "rng"),
    "model": ("shape", "classes"),
    "task": (),
    "schedule": ("step", "steps"),
    "devices": ("nodes", "seed"),
    "availability": ("nodes", "seed"),
    "aggregator": _RULE,
    "pre_aggregator": _RULE,
    "algorithm": ("job",),
    "topology": ("nodes",),
}
_ATTACK = {"labels": ("labels", "classes"), "rows": ("rows",), "inputs": ("inputs",), "samples": ("data", "attackers")}
_WITH_COUNT = (_RULE, ("rows", "count"), _ATTACK["labels"])
"""Calls whose second argument is a number. A function that takes it for a setting would run without an error."""
_OFFERED = {
    "aggregator": ("generator", "state", "weights", *registry.IF_PLACEHOLDER["aggregator"]),
    "pre_aggregator": ("generator", "state", "min_rows", *registry.IF_PLACEHOLDER["pre_aggregator"]),
    "model": ("tokens", "per_token", "causal"),
    "dataset": ("preprocessor", "preprocess", "_saved"),
    "task": ("loss",),
    "topology": ("seed", "step"),
    "compressor": ("seed", "shapes"),
}
_WITHHELD_FROM_RULE = {name: f"add `_context_: [{name}]` beside its `_target_`" for name in registry.CONTEXT}
_OFFERED_TO_ATTACK = {
    "gather": ("generator", "rule", "state", "across"),
    "neighbours": ("generator", "rule", "state", "across"),
    "batches": ("rule", "n"),
    "rows": ("generator",),
    "labels": ("generator",),
    "inputs": ("generator",),
}
"""The arguments that `kuiper.attacks.adversary.Adversary` supplies, by what the attack acts on."""
_AT_RECEIVER = "only attacks on `gather` or `neighbours` receive it"
_WITHHELD_FROM_ATTACK = {
    "generator": "give it a default: attacks on `samples` or with `knowledge: own` do not receive it",
    "rule": f"give it a default: {_AT_RECEIVER}",
    "state": f"give it a default: {_AT_RECEIVER}, and not with `knowledge: own`",
    "across": f"give it a default: {_AT_RECEIVER}, in gossip",
    "n": "give it a default: only attacks with `knowledge: own` receive it",
}


@dataclass(frozen=True)
class Call:
    """A call as it will be made.

    Attributes:
        positional: what is passed by position, in words.
        keywords: passed by name.
        offered: passed by name to a function that has a parameter of that name.
        only_keywords: True if the positional arguments are not known, so that only keywords are checked.
        per_call: those of the keywords that kuiper passes in each call, where a callable class may stand for the
            function; None elsewhere.
        _withheld: the remedy for each parameter that kuiper passes under another key only.
        _or_else: a further remedy for a function that takes other positional arguments.
        _signature: that of a function of the user's method, whose optional arguments are passed by name.
    """

    positional: Sequence[str] = ()
    keywords: Sequence[str] = ()
    offered: Sequence[str] = ()
    only_keywords: bool = False
    per_call: Sequence[str] | None = field(default=None, compare=False, kw_only=True)
    _withheld: Mapping[str, str] = field(default_factory=dict, compare=False)
    _or_else: str = field(default="", compare=False)
    _signature: Signature = field(default=Signature(()), compare=False)


def call_of(group: str, conf: Mapping[str, Any]) -> Call:
    """The call of the target of a choice, with the parameters that its yaml has."""
    keywords = [
        *registry.target_parameters(conf),
        *(conf.get("_context_") or ()),
        *(["records", *registry.groups_passed(conf)] if group == "algorithm" else []),
    ]
    if group == "attack":
        acts_on = registry.acts_on(conf)
        positional, offered = _ATTACK.get(acts_on, ("rows", "count")), _OFFERED_TO_ATTACK.get(acts_on, ())
        other = f"; or change `_acts_on_`, which is {conf['_acts_on_']}"
        context = [name for name in conf.get("_context_") or () if name == "model"]
        keywords, offered = [*registry.target_parameters(conf), *context], (*offered, "model", "step")
        return Call(positional, keywords, offered, per_call=context, _withheld=_WITHHELD_FROM_ATTACK, _or_else=other)
    if group == "selector" and conf.get("_inline_"):  # a function of (available, count), or a class
        return Call(keywords=keywords, only_keywords=True)
    withheld = _WITHHELD_FROM_RULE if group in ("aggregator", "pre_aggregator") else {}
    per_call = (
        [*(conf.get("_context_") or ()), *(conf.get("_rules_") or ())] if withheld or group == "partition" else None
    )
    return Call(_POSITIONAL.get(group, ()), keywords, _OFFERED.get(group, ()), per_call=per_call, _withheld=withheld)


def named(signature: inspect.Signature) -> list[inspect.Parameter]:
    """Return the parameters other than `*args` and `**kwargs`."""
    return [one for one in signature.parameters.values() if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]


def mismatch(signature: inspect.Signature, call: Call) -> tuple[str, str]:
    """Return the reason why a function cannot be called so, and a remedy; ("", "") when it can."""
    by_place = [one.name for one in named(signature) if one.kind is not one.KEYWORD_ONLY]
    passed, filled = len(call.positional), by_place[: len(call.positional)]
    given = "(" + ", ".join(call.positional) + ")"
    for name in call.keywords:
        if name in filled:
            return (
                f"whose parameter {name!r} takes what is passed by position, {given}, and is in its yaml too",
                f"begin its parameters with {', '.join(call.positional)}, or rename {name!r} in the yaml"
                + call._or_else,
            )
    message, remedy = unknown_keyword(signature, call)
    if message or call.only_keywords:
        return message, remedy
    if len(filled) < passed and not any(one.kind is one.VAR_POSITIONAL for one in signature.parameters.values()):
        return (
            f"which takes {len(by_place)} parameters by position, and is called with {passed}: {given}",
            f"let it begin with parameters for {', '.join(call.positional)}{call._or_else}",
        )
    optional = {one.name for one in named(signature) if one.default is not one.empty}
    by_name = {*call._signature.offered, *set(call._signature.if_placeholder) - optional}
    if tuple(call.positional) in _WITH_COUNT and filled[1:]:
        second, argument = signature.parameters[filled[1]], call.positional[1]
        may_be_setting = second.default is not second.empty and second.name.split("_")[-1] != argument
        if may_be_setting or second.name in {*call.offered} - {"n"}:
            return (
                f"whose second parameter is {second.name!r}, and the second argument is always `{argument}`",
                f"add a parameter `{argument}` before {second.name!r}, or rename it to `{argument}` if it means that",
            )
    for place, name, argument in zip(("first", "second"), filled, call._signature.positional, strict=False):
        if name in by_name:
            return (
                f"whose {place} parameter is {name!r}, and the {place} argument is always `{argument}`",
                f"begin its parameters with {', '.join(call.positional)}, and put {name!r} after them",
            )
    for name in [one.name for one in named(signature)][len(filled) :]:
        if name not in optional and name not in call.keywords and name not in call.offered:
            remedy = f"add `{name}: ...` to its yaml, or give it a default in the function"
            if close := difflib.get_close_matches(name, call.offered, n=1, cutoff=0.8):
                remedy = f"did you mean {close[0]!r}? Otherwise, {remedy}"
            return f"which needs a parameter {name!r} that nothing gives", call._withheld.get(name, remedy)
    return "", ""


def unknown_keyword(signature: inspect.Signature, call: Call) -> tuple[str, str]:
    """The first parameter of a call that a function does not have, and the nearest that it has; or ("", "")."""
    taken = [one.name for one in named(signature) if one.kind is not one.POSITIONAL_ONLY]
    takes_any = any(one.kind is one.VAR_KEYWORD for one in signature.parameters.values())
    unknown = [name for name in call.keywords if name not in taken and not takes_any]
    return (f"which takes no parameter {unknown[0]!r}", schema.nearest(unknown[0], taken)) if unknown else ("", "")
