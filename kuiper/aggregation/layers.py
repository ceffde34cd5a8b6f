"""The `layers` argument of the user's aggregators."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

import torch
from torch import Tensor


class Layer(NamedTuple):
    """One tensor of the model. Its updates are `updates[:, slice].view(-1, *shape)`."""

    name: str
    shape: torch.Size
    slice: slice


class Layout(NamedTuple):
    """The tensors in a vector, and the function that puts it into the order of `parameters_to_vector`."""

    layers: tuple[Layer, ...]
    reorder: Callable[..., Tensor]


def consecutive_layers(shapes: Mapping[str, torch.Size]) -> tuple[Layer, ...]:
    """Return the layers of a vector in which these tensors follow each other."""
    layers, start = [], 0
    for name, shape in shapes.items():
        layers.append(Layer(name, shape, slice(start, start + shape.numel())))
        start += shape.numel()
    return tuple(layers)
