"""Check of the objects that a configuration may build. Only the code that a spec allows is imported for that.

A target is a dotted path: a module below an allowed prefix, and one name that it defines. So
`torch.optim.optimizer.torch.load`, whose prefix is innocent, is refused. Whoever builds the object
checks again, on the object itself.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper.config import modules, own_code
from kuiper.config.definitions import Definition, names_in, of_source
from kuiper.config.modules import ALLOWED as ALLOWED
from kuiper.config.signatures import Call, mismatch, named, unknown_keyword
from kuiper.spec import schema
from kuiper.spec.source import MOVE_TO_MODULE


def mentioned(value: Any) -> Iterable[Any]:
    """Every `_target_` anywhere in a configuration."""
    if isinstance(value, dict):
        if "_target_" in value:
            yield value["_target_"]
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from mentioned(item)


def refusal(target: Any, allow: Sequence[str], folder: Path, call: Call | None = None) -> tuple[str, str]:
    """Return the reason why a target may not or cannot be built, and a remedy; ("", "") for none.

    Args:
        target: dotted path of a class or function.
        allow: prefixes that the spec adds, each ending in a dot.
        folder: of the spec; its modules can be targets too.
        call: as it will be called; None where that is not known.
    """
    prefixes = (*ALLOWED, *allow)
    if not isinstance(target, str) or not all(part.isidentifier() for part in target.split(".")):
        return f"is {schema.shown(target)}, and must be a dotted path", "write module.name"
    if target.startswith("__main__.") and not (target.startswith(prefixes) and modules.find(["__main__"], folder)[0]):
        return f"is {target!r}, which is defined in the running script or notebook", MOVE_TO_MODULE
    if not target.startswith(prefixes):
        remedy = (
            f"if you trust it, add {target.partition('.')[0]} to `allow:` in the spec; "
            f"allowed now: {', '.join(prefix.rstrip('.') for prefix in prefixes)}"
        )
        return f"is {target!r}, which is not in a module that may be built from", remedy
    module, rest = modules.find(target.split("."), folder)
    if module is None:
        return f"is {target!r}, and no such module is installed or beside the spec", "correct the path"
    if len(rest) != 1:
        return f"is {target!r}, which is not one name in a module", "write module.name"
    message, remedy = _missing(module, rest[0]) if target.startswith(ALLOWED) else _unimportable(target, folder)
    if call and not message:
        message, remedy = _accepts(_definition(target, folder), call)
    return (f"is {target!r}, {message}", remedy) if message else ("", "")


def _missing(module: Path, name: str) -> tuple[str, str]:
    if module.suffix != ".py" or (names := names_in(module)) & {name, "*"}:
        return "", ""
    return f"and its module defines no {name!r}", schema.nearest(name, sorted(names))


def _unimportable(target: str, folder: Path) -> tuple[str, str]:
    if not (code := _code_of(target, folder)):
        return "", ""
    answer = code.ask(target)
    for name in sorted({target, *answer.imports}) if code.runs_here else ():
        modules.warn_if_hidden(name, folder)
    return (
        (answer.fault, answer.remedy) if answer.fails_anywhere or (answer.fails_here and code.runs_here) else ("", "")
    )


def unchecked(confs: Sequence[Any], folder: Path) -> list[str]:
    """Return a line for each reason why targets of some job_confs could not be imported, and so were not checked."""
    if not (code := own_code.permitted(folder)) or not code.allow:
        return []
    faults = {each: code.ask(each).fault for each in mentioned([*confs]) if _code_of(each, folder)}
    first = {fault: target for target, fault in reversed(faults.items()) if fault}
    level = "warning" if code.runs_here else "note"
    return [f"{level}: the signatures of your code were not checked: {first[fault]}, {fault}" for fault in first]


def lacks_parameter(target: Any, name: str, folder: Path) -> bool:
    """Return True if a function or a constructor is known to take no argument of this name."""
    known = _composing(target, folder).signature
    return known is not None and bool(unknown_keyword(known, Call(keywords=[name]))[0])


def constructor_names(target: str, folder: Path) -> frozenset[str]:
    """Return the parameters and strings in `__init__` of the user's class and its ancestors."""
    return frozenset() if target.startswith("kuiper.") else _composing(target, folder).strings


def parameters(target: Any, folder: Path) -> set[str] | None:
    """Return the parameters of a function or of an instance's call, or None if they are not known."""
    call = _definition(target, folder).call
    return None if call is None else {each.name for each in named(call)}


def ignores_batches(target: Any, folder: Path) -> bool:
    """Return True if a `local_update` never reads its second argument."""
    return _definition(target, folder).ignores_second


def unset_parameters(choice: Mapping[str, Any], folder: Path, passed: int = 2, required: bool = False) -> set[str]:
    """Return the parameters of the user's function, after the first `passed`, that kuiper's arguments can fill.

    They have no written value, and either no default or, unless `required` is set, a placeholder.
    """
    target = choice["_target_"]
    is_built_in = target.startswith("kuiper.") and not target.startswith("kuiper.recipes.")
    found = Definition() if is_built_in else _definition(target, folder)
    later = named(found.call)[passed:] if found.call else []
    names = {each.name for each in later if each.default is each.empty or (each.default is None and not required)}
    return names.difference(() if found.is_class else choice)


def lineage(target: str, folder: Path) -> Sequence[tuple[str, set[str]]]:
    """Return the path of a class and of each ancestor, with the names that it defines; nothing if they are unknown."""
    return [(target, set())] if target.startswith("kuiper.") else _definition(target, folder).lineage


def _code_of(target: Any, folder: Path) -> own_code.OwnCode | None:
    """Return the user's code if a target belongs to it, and may be imported."""
    code = own_code.permitted(folder)
    return code if code and str(target).startswith(code.allow) and not str(target).startswith(ALLOWED) else None


def _definition(target: Any, folder: Path) -> Definition:
    if code := _code_of(target, folder):
        return code.ask(target).definition or Definition()
    return of_source(target, folder) if str(target).startswith(ALLOWED) else Definition()


def _composing(target: Any, folder: Path) -> Definition:
    """Return a definition on which the configuration depends. That must not change with the packages installed here."""
    found = _definition(target, folder)
    return found if found.signature or not _code_of(target, folder) else of_source(target, folder)


def _accepts(found: Definition, call: Call) -> tuple[str, str]:
    """Check a call. Where a class stands for a function, only the spec's arguments go to its constructor."""
    if found.is_coroutine:
        return "which is a coroutine, and is called as a function", "write `def` instead of `async def`"
    calls = [(found.signature, call)]
    if found.method and call.per_call is not None:
        settings = Call(keywords=[name for name in call.keywords if name not in call.per_call])
        calls = [(found.signature, settings), (found.method, replace(call, keywords=call.per_call))]
    faults = ((mismatch if found.is_exact else unknown_keyword)(known, made) for known, made in calls if known)
    return next((fault for fault in faults if fault[0]), ("", ""))
