"""Changes that last for a `with` block."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def assigned(owner: Any, **values: Any) -> Iterator[None]:
    """Give attributes of an object other values, and afterwards their earlier ones."""
    before = {name: getattr(owner, name) for name in values}
    for name, value in values.items():
        setattr(owner, name, value)
    try:
        yield
    finally:
        for name, value in before.items():
            setattr(owner, name, value)


@contextmanager
def pushed(stack: list[Any], item: Any) -> Iterator[Any]:
    """Keep an item at the end of a list, and yield it."""
    stack.append(item)
    try:
        yield item
    finally:
        stack.pop()
