"""The classes, functions and code that a stored object may refer to by name."""

import sys
from collections import Counter
from collections.abc import Collection
from enum import Enum
from functools import lru_cache
from pathlib import PosixPath, PurePosixPath
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

import numpy as np
import torch

from kuiper.boundary.kinds import CONTAINERS, is_described, is_users_module

FROM_TEXT: dict[type, str] = {
    torch.device: "device",
    PosixPath: "path",
    PurePosixPath: "pure path",
    complex: "complex",
}
"""Immutable classes for which `kind(str(value))` equals the value."""
BIT_GENERATORS = {name: getattr(np.random, name) for name in ("PCG64", "PCG64DXSM", "MT19937", "Philox", "SFC64")}
_BUILT_IN = (*CONTAINERS, Counter, tuple, frozenset, torch.Size, int, float, bool, str)
_LISTED = (
    *("torch.nn.", "torch.optim.", "torch.amp.", "torch.distributions.", "torch.utils.data._utils.collate."),
    *("torchvision.transforms.", "kuiper.models.", "kuiper.boundary.loading."),
    *("torch.autograd.grad_mode.", "torch.utils._contextlib."),  # for functions under `@torch.no_grad()`
)
_OPERATORS = ("torch", "torch._C._nn", "math")


def is_admitted(value: Any, allowed: Collection[str]) -> bool:
    """Return True for a class or function of the user's, or of the listed parts of libraries."""
    if isinstance(value, BuiltinFunctionType):
        return value.__module__ in _OPERATORS
    if not isinstance(value, type | FunctionType):
        return False
    if isinstance(value, type) and (value in _BUILT_IN or issubclass(value, Enum) or is_described(value, allowed)):
        return True
    return has_admitted_code(value.__module__, allowed)


def has_admitted_code(module: str, allowed: Collection[str]) -> bool:
    return f"{module}.".startswith(_LISTED) or is_users_module(module, allowed)


def find(module: str, name: str, allowed: Collection[str]) -> Any:
    """Return the admitted class or function with a qualified name in an imported module, or None."""
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = vars(found).get(part) if isinstance(found, ModuleType | type) else None
    found = found.__func__ if isinstance(found, staticmethod | classmethod) else found
    return found if is_admitted(found, allowed) else None


@lru_cache(256)
def codes_of(module: ModuleType) -> dict[str, CodeType]:
    """Return the code of all functions that are nested in a module's functions and methods, by a unique name.

    Lambdas in one function differ by their number. The name also depends on their count and on the variables of the
    closure, so that a fork with edited code does not pick another one.
    """
    waiting, seen = list(vars(module).values()), set()
    by_name: dict[str, list[CodeType]] = {}
    for each in waiting:
        if id(each) in seen:
            continue
        seen.add(id(each))
        if type(each) is CodeType:
            by_name.setdefault(each.co_qualname, []).append(each)
            waiting += each.co_consts
        elif type(each) in (staticmethod, classmethod):
            waiting.append(each.__func__)
        elif type(each) is FunctionType:
            waiting += [each.__code__ if each.__globals__ is vars(module) else None, vars(each).get("__wrapped__")]
        elif issubclass(type(each), type) and each.__module__ == module.__name__:
            waiting += vars(each).values()
    return {
        f"{name} {index}/{len(codes)} {' '.join(code.co_freevars)}": code
        for name, codes in by_name.items()
        for index, code in enumerate(codes)
    }
