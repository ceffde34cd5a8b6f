"""The structure, dtypes and shapes of a batch as JSON, and a synthetic batch of that layout."""

from collections import namedtuple
from collections.abc import Mapping
from typing import Any

import torch

from kuiper.data.dataset import IGNORED
from kuiper.data.source import Batch, tensors_in
from kuiper.data.whole_batch import _Inputs, _Layout, model_inputs

_DTYPES = {str(dtype): dtype for dtype in vars(torch).values() if isinstance(dtype, torch.dtype)}


def layout_of(value: Any) -> Any:
    """Describe a batch without its values. A tensor becomes text such as 'torch.float32 2 30'."""
    if isinstance(value, torch.Tensor):
        return " ".join(map(str, [value.dtype, *value.shape]))
    if isinstance(value, Mapping):
        return {"dict": [[key, layout_of(each)] for key, each in value.items()]}
    if isinstance(value, tuple | list):
        return {_name(type(value)): [layout_of(each) for each in value]}
    if isinstance(value, _Inputs):
        split = value._layout
        how = split and [
            _name(split.container),
            list(split.keys),
            split.inputs,
            split.targets,
            list(map(str, split.dtypes)),
        ]
        return {"whole batch": [layout_of(value._model), layout_of(value._others), how]}
    if isinstance(value, int | float):
        return 1.0 if isinstance(value, float) else 1
    return "" if isinstance(value, str) else None


def described(layout: Any, sizes: bool = True) -> str:
    """Return a layout as text such as '(float32 [2, 30], int64 [2])'. Without `sizes`, each size is a question mark."""
    if isinstance(layout, dict):
        [(kind, items)] = layout.items()
        if kind == "dict":
            return "{" + ", ".join(f"{key}: {described(each, sizes)}" for key, each in items) + "}"
        parts = [each for each in items[:2] if each is not None] if kind == "whole batch" else items
        return "(" + ", ".join(described(each, sizes) for each in parts) + ")"
    if not (isinstance(layout, str) and layout):
        return type(layout).__name__
    dtype, *shape = layout.removeprefix("torch.").split()
    return f"{dtype} [{', '.join(size if sizes else '?' for size in shape)}]"


def ids_equal_to_labels(inputs: Any, targets: Any) -> torch.Tensor | None:
    """Return the input (B, L) that equals the targets wherever these count; None if there is none."""
    if not (isinstance(targets, torch.Tensor) and targets.dtype == torch.int64 and targets.dim() == 2):
        return None
    counted = targets != IGNORED
    candidates = [each for each in tensors_in(model_inputs(inputs)) if each.shape == targets.shape]
    return next((each for each in candidates if counted[:, 1:].any() and (each == targets)[counted].all()), None)


def stand_in(layout: Any, labels_are_ids: bool = False) -> Batch:
    """Return a batch of a layout, with values that most models and losses accept.

    Integer inputs are 1, a valid token, length and mask. Integer targets are 0, or 1 with `labels_are_ids`, and float
    targets are one-hot. Other floats lie in [0, 1) and ascend along the last axis, as the corners of a box do.
    """
    generator = torch.Generator().manual_seed(0)

    def made(part: Any, integer: int) -> Any:
        if isinstance(part, dict):
            [(kind, items)] = part.items()
            if kind == "dict":
                return {key: made(each, integer) for key, each in items}
            if kind == "whole batch":
                return _Inputs(made(items[0], integer), made(items[1], integer), items[2] and _split(*items[2]))
            container = _container(kind)
            return getattr(container, "_make", container)(made(each, integer) for each in items)
        if not (isinstance(part, str) and part):
            return part
        name, *sides = part.split()
        dtype, shape = _DTYPES[name], [int(side) for side in sides]
        if dtype.is_floating_point:
            return torch.rand(shape, generator=generator).sort().values.to(dtype)
        return torch.full(shape, integer, dtype=dtype)

    inputs, targets = (
        made(part, integer) for part, integer in zip(layout["tuple"], (1, int(labels_are_ids)), strict=True)
    )
    if isinstance(targets, torch.Tensor) and targets.is_floating_point():
        targets.zero_()[..., -1] = 1
    return inputs, targets


def _name(container: type) -> str:
    """Name a container type; a named tuple also by its fields."""
    base = next(each for each in (dict, list, tuple) if issubclass(container, each))
    return " ".join([base.__name__, *getattr(container, "_fields", ())])


def _container(name: str) -> type:
    base, *fields = name.split()
    return namedtuple("Batch", fields) if fields else {"dict": dict, "list": list, "tuple": tuple}[base]


def _split(container: str, keys: list[Any], inputs: Any, targets: Any, dtypes: list[str]) -> _Layout:
    return _Layout(_container(container), tuple(keys), inputs, targets, tuple(map(_DTYPES.get, dtypes)))
