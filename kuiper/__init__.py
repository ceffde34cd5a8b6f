"""Kuiper runs experiments in distributed learning: one spec, simulated or on a cluster.

`check`, `submit` and `simulate` take a spec; `load` reads results, and `table` compares them. Each is imported when it
is first used.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kuiper.api import check, load, simulate, submit, table

__version__ = "0.3.0"
__all__ = ["check", "load", "simulate", "submit", "table"]


def __getattr__(name: str) -> Any:
    if name in __all__:
        from kuiper import api

        return getattr(api, name)
    raise AttributeError(f"module 'kuiper' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted([*globals(), *__all__])
