"""Put new closures into a deep copy. `copy.deepcopy` returns every function as it is, whatever its memo holds."""

import operator
from collections import deque
from functools import partial
from typing import Any

from kuiper.boundary.kinds import slots_of
from kuiper.boundary.walk import Form, form_of, parts_of, table_of

IMMUTABLE = (tuple, frozenset)
"""The containers that are made anew. A copy may have the very same ones as its original."""


def with_closures(value: Any, known: dict[int, Any]) -> Any:
    """Replace functions throughout a copy, in place where that is possible, and return it.

    Args:
        known: by `id`, the new function for each old one, and each object that must stay as it is. Visited objects
            are added.
    """
    if id(value) in known or form_of(value) in (Form.VALUE, Form.DEFINITION):
        return known.get(id(value), value)
    if issubclass(type(value), IMMUTABLE):
        items = [with_closures(each, known) for each in value]
        return value if all(map(operator.is_, items, value)) else getattr(value, "_make", type(value))(items)
    known[id(value)] = value
    with_closures(table_of(value), known)
    _replace_parts(value, known)
    return value


def _replace_parts(value: Any, known: dict[int, Any]) -> None:
    kind: Any = type(value)
    if issubclass(kind, dict | list | set | deque):
        old = tuple(value.items() if issubclass(kind, dict) else value)
        if (new := with_closures(old, known)) is not old:
            value.clear()
            fill = value.update if issubclass(kind, dict | set) else value.extend
            fill(dict(new) if issubclass(kind, dict) else new)
    elif issubclass(kind, partial):
        value.__setstate__(with_closures((value.func, value.args, value.keywords, vars(value)), known))
    else:
        for name, part in parts_of(value):
            if (new := with_closures(part, known)) is not part and name in slots_of(kind):
                object.__setattr__(value, name, new)
