"""Long lists of samples such as `list(zip(x, y))`. A search visits `x` and `y` instead of each of their rows."""

from collections.abc import Collection
from itertools import chain
from operator import attrgetter
from typing import Any, NamedTuple

import numpy as np
from torch import Tensor

from kuiper.boundary.kinds import VALUES

_FEWEST_ITEMS = 64


class Views(NamedTuple):
    """Tensors and NumPy arrays, and the `bases` that hold their values."""

    tensors: list[Tensor]
    arrays: list[np.ndarray]
    bases: list[Any]


def views_in(items: Collection[Any]) -> Views | None:
    """Return the views in a long list, or in its tuples. Return None if it holds any other mutable object."""
    if len(items) < _FEWEST_ITEMS:
        return None
    if set(map(type, items)) == {tuple}:
        items = list(chain.from_iterable(items))
    kinds = {kind for kind in set(map(type, items)) if not issubclass(kind, VALUES)}
    if not kinds or not kinds <= {Tensor, np.ndarray}:
        return None
    tensors = [each for each in items if type(each) is Tensor]
    arrays = [each for each in items if type(each) is np.ndarray]
    if any(map(attrgetter("requires_grad"), tensors)):
        return None
    of_each = [*map(attrgetter("_base"), tensors), *map(attrgetter("base"), arrays)]
    bases = list(dict(zip(map(id, of_each), of_each, strict=True)).values())
    return Views(tensors, arrays, bases) if all(isinstance(each, Tensor | np.ndarray) for each in bases) else None
