"""The one walk over the user's objects. Its callers decide what they note about each object, and where they stop."""

import gc
import sys
from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import lru_cache, partial
from types import CellType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any

import numpy as np
from torch import Tensor

from kuiper.boundary.kinds import CONTAINERS, GENERATORS, TENSOR_HOOKS, VALUES, read_fields, slots_of


class Form(Enum):
    """The ways in which an object can hold values."""

    VALUE = auto()
    CONTAINER = auto()
    ARRAY = auto()
    DEFINITION = auto()
    BOUND = auto()
    CELL = auto()
    GENERATOR = auto()
    INSTANCE = auto()


_CLASSES: dict[Form, tuple[type, ...]] = {
    Form.VALUE: VALUES,
    Form.CONTAINER: (*CONTAINERS, tuple),
    Form.ARRAY: (Tensor, np.ndarray),
    Form.DEFINITION: (ModuleType, type, FunctionType),
    Form.BOUND: (MethodType, partial),
    Form.CELL: (CellType,),
    Form.GENERATOR: GENERATORS,
}


def form_of(value: Any) -> Form:
    return _form_of_class(type(value))  # type: ignore[arg-type]


@lru_cache(1024)
def _form_of_class(kind: type) -> Form:
    return next((form for form, classes in _CLASSES.items() if issubclass(kind, classes)), Form.INSTANCE)


def walk[Found](roots: Iterable[Found], visit: Callable[[Found], Iterable[Found]]) -> None:
    """Visit some objects, and then those that the visits return. Each is first reached by its shortest path."""
    waiting = deque(roots)
    while waiting:
        waiting.extend(visit(waiting.popleft()))


def table_of(value: Any) -> Any:
    """Return the live mapping of an object's attributes or None, without calling its own `__getattr__`."""
    return vars(value) if issubclass(type(value), type) else read_fields(value, ["__dict__"]).get("__dict__")


def parts_of(value: Any) -> Iterable[tuple[Any, Any]]:
    """Return what an object holds besides its `table_of`, with keys that are equal in all processes."""
    form, kind = form_of(value), type(value)
    if issubclass(kind, dict | MappingProxyType):
        return [(key if type(key) in (str, int) else (index,), each) for index, (key, each) in enumerate(value.items())]
    if form is Form.CONTAINER or kind is frozenset:
        return enumerate(value)
    if issubclass(kind, Tensor):
        return read_fields(value, TENSOR_HOOKS).items() if value.requires_grad and value.is_leaf else ()
    if form is Form.ARRAY:
        return enumerate(value.ravel()) if value.dtype.hasobject else ()
    if kind is MethodType:
        return enumerate((value.__func__, value.__self__))
    if form is Form.BOUND:
        return enumerate((value.func, value.args, value.keywords))
    if form is Form.CELL:
        return enumerate(gc.get_referents(value))  # A cell may be empty.
    if kind is FunctionType:
        module = sys.modules.get(value.__module__)
        return enumerate((module, value.__closure__, value.__defaults__, value.__kwdefaults__))
    if issubclass(kind, type):
        return enumerate((sys.modules.get(value.__module__), value.__bases__))
    return read_fields(value, slots_of(kind)).items()  # type: ignore[arg-type]
