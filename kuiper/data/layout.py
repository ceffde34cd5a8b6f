"""The structure, dtypes and shapes of a batch as JSON, and a synthetic batch of that layout."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import torch

from kuiper.data.source import Batch

_DTYPES = {str(dtype): dtype for dtype in vars(torch).values() if isinstance(dtype, torch.dtype)}


def layout_of(value: Any) -> Any:
    """Describe a batch without its values. A tensor becomes text such as 'torch.float32 2 30'."""
    if isinstance(value, torch.Tensor):
        return " ".join(map(str, [value.dtype, *value.shape]))
    if isinstance(value, Mapping):
        return {"dict": [[key, layout_of(each)] for key, each in value.items()]}
    if isinstance(value, tuple | list):
        return {"tuple" if isinstance(value, tuple) else "list": [layout_of(each) for each in value]}
    if isinstance(value, int | float):
        return type(value)(1)
    return "" if isinstance(value, str) else None


def without_sizes(layout: Any) -> str:
    """Return a layout as text, with a question mark for each size."""
    return re.sub(r" \d+", " ?", str(layout))


def stand_in(layout: Any) -> Batch:
    """Return a batch of a layout. Integer inputs are 1, a valid token, length and mask; integer targets are 0."""
    generator = torch.Generator().manual_seed(0)

    def made(part: Any, integer: int) -> Any:
        if isinstance(part, dict):
            [(kind, items)] = part.items()
            if kind == "dict":
                return {key: made(each, integer) for key, each in items}
            return (tuple if kind == "tuple" else list)(made(each, integer) for each in items)
        if not (isinstance(part, str) and part):
            return part
        name, *sides = part.split()
        dtype, shape = _DTYPES[name], [int(side) for side in sides]
        if dtype.is_floating_point:
            return torch.rand(shape, generator=generator).to(dtype)
        return torch.full(shape, integer, dtype=dtype)

    inputs, targets = layout["tuple"]
    return made(inputs, 1), made(targets, 0)
