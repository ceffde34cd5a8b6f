"""Released names that have moved or were renamed, and the two hooks that resolve them."""

from __future__ import annotations

import functools
import pkgutil
from collections.abc import Callable
from operator import attrgetter
from typing import Any, TypeVar, cast

MOVED = {
    "kuiper.analysis.Curve": "kuiper.analysis.curves:Curve",
    "kuiper.analysis.Run": "kuiper.analysis.runs:Run",
    "kuiper.analysis.compare": "kuiper.analysis.summary:compare",
    "kuiper.analysis.load_curves": "kuiper.analysis.curves:load_curves",
    "kuiper.analysis.load_runs": "kuiper.analysis.runs:load_runs",
    "kuiper.analysis.plot_curves": "kuiper.analysis.plot:plot_curves",
    "kuiper.link.Neighbours": "kuiper.compat.retired:Neighbours",
    "kuiper.link.profiles.lognormal": "kuiper.devices.profiles:lognormal",
    "kuiper.link.profiles.uniform": "kuiper.devices.profiles:uniform",
    "kuiper.optim.Apart": "kuiper.optim.split:SplitOptimizer",
    "kuiper.record.environment": "kuiper.compat.retired:environment",
    "kuiper.topology.mutual": "kuiper.compat.retired:mutual",
    "kuiper.topology.pull": "kuiper.compat.retired:pull",
}
"""Exported names and targets of group files: the released path, and today's `module:name`."""
ATTRIBUTES = {
    "Curve": {"top_1": "values", "top_1_ci": "values_ci"},
    "Gathered": {"late": "missing.size"},
    "Learner": {"together": "chunk_size"},
    "Run": {"top_1": "values"},
}
ARGUMENTS = {
    "FlatModel.__init__": {"loss": "task"},
    "FlatModel.gradients": {"labels": "targets"},
    "Random.select": {"k": "count"},
    "bucketing": {"least": "min_rows"},
}

Decorated = TypeVar("Decorated", bound=Callable[..., Any])


def moved_names(package: str) -> Callable[[str], Any]:
    """Return a module-level `__getattr__` that imports the moved names of a package on first use."""

    def resolve(name: str) -> Any:
        if f"{package}.{name}" not in MOVED:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return pkgutil.resolve_name(MOVED[f"{package}.{name}"])

    return resolve


def current_target(target: str) -> str:
    """Return today's dotted path of a `_target_`."""
    return MOVED[target].replace(":", ".") if target in MOVED else target


def keeps_old_names(decorated: Decorated) -> Decorated:
    """Give a class its old `ATTRIBUTES`, or let a function accept its old keyword `ARGUMENTS`."""
    if isinstance(decorated, type):
        for old, new in ATTRIBUTES[decorated.__qualname__].items():
            setattr(decorated, old, property(attrgetter(new), doc=f"Old name of `{new}`."))
        return decorated
    renamed = ARGUMENTS[decorated.__qualname__]

    @functools.wraps(decorated)
    def call(*args: Any, **keywords: Any) -> Any:
        translated = {new: keywords.pop(old) for old, new in renamed.items() if old in keywords}
        return decorated(*args, **keywords, **translated)

    return cast(Decorated, call)
