"""The layout of a model's tensors in one flat vector.

Tensors follow each other in the module's order. Four-dimensional tensors are stored as (out, height, width, in), which
is torch's channels_last. Messages and checkpoints use this layout, whatever memory format the module computes in.
"""

from collections.abc import Mapping, Sequence

import torch
from torch import Tensor

Slices = Mapping[str, tuple[int, torch.Size]]
"""The offset and shape of each tensor, by name."""


def shaped_views(flat: Tensor, slices: Slices) -> dict[str, Tensor]:
    """Return each tensor as a view into a vector (size,), or into several vectors (k, size)."""
    return {name: from_flat(flat[..., at : at + shape.numel()], shape) for name, (at, shape) in slices.items()}


def to_flat(parameter: Tensor, lead: int) -> Tensor:
    """Flatten a tensor whose first `lead` dimensions count nodes, to shape (*lead, numel)."""
    if parameter.dim() == lead:
        return parameter.unsqueeze(-1)
    return (parameter.movedim(lead + 1, -1) if parameter.dim() == lead + 4 else parameter).flatten(lead)


def reorder(flat: Tensor, shapes: Sequence[torch.Size], *, inverse: bool = False) -> Tensor:
    """Return vectors (..., size) in the order of `torch.nn.utils.parameters_to_vector`.

    Vectors of another size, such as BatchNorm's statistics or a fragment of the model, are returned as they are.

    Args:
        inverse: True to convert from that order to the layout.
    """
    if flat.shape[-1:] != (sum(shape.numel() for shape in shapes),) or all(len(shape) != 4 for shape in shapes):
        return flat
    result, lead, start = flat.new_empty(flat.shape), flat.shape[:-1], 0
    for shape in shapes:
        source, target = (each.narrow(-1, start, shape.numel()) for each in (flat, result))
        if inverse:
            from_flat(target, shape).copy_(source.view((*lead, *shape)))
        else:
            target.view((*lead, *shape)).copy_(from_flat(source, shape))
        start += shape.numel()
    return result


def from_flat(part: Tensor, shape: torch.Size) -> Tensor:
    """Return a part (..., numel) of a flat vector as a view of this shape."""
    lead = part.shape[:-1]
    if len(shape) != 4:
        return part.view((*lead, *shape))
    out, channels, height, width = shape
    return part.view(*lead, out, height, width, channels).movedim(-1, -3)
