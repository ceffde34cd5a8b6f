"""Parts that several networks share: the check of the sample shape, and normalization layers."""

import torch
from torch import Tensor, nn

from kuiper.errors import SpecError

PADDING = 0
"""The token behind the end of a text, which models pass over."""


def image_shape(model: str, shape: tuple[int, ...], smallest: int = 1) -> tuple[int, int, int]:
    """(channels, height, width) of a sample.

    Raises:
        SpecError: the samples are not images, or are smaller than `smallest` pixels a side.
    """
    if len(shape) != 3:
        raise SpecError(
            f"{model} needs images (channels, height, width), the samples have shape {tuple(shape)}",
            "choose model=mlp or model=softmax, which take any shape",
            key="model",
        )
    channels, height, width = shape
    if min(height, width) < smallest:
        raise SpecError(
            f"{model} needs images of at least {smallest} x {smallest} pixels, got {height} x {width}",
            "choose model=mlp, or a dataset with larger images",
            key="model",
        )
    return channels, height, width


def text_length(model: str, shape: tuple[int, ...], tokens: int) -> int:
    """Return the number of tokens of a sample.

    Raises:
        SpecError: the samples are no tokens.
    """
    if len(shape) != 1 or tokens < 2:
        raise SpecError(
            f"{model} needs tokens, the samples are numbers of shape {tuple(shape)}",
            "choose model=mlp or model=softmax, or a dataset of texts",
            key="model",
        )
    return shape[0]


def fitted(weight: Tensor, channels: int) -> Tensor:
    """Return the weight of a first convolution (out, in, height, width) for images of other channels.

    With one channel it computes what the given weight does of grey images in colour; with more, its channels are
    repeated in turn and scaled, so that the sum over them keeps its size.
    """
    if channels == 1:
        return weight.sum(1, keepdim=True)
    given = weight.shape[1]
    return weight[:, torch.arange(channels) % given] * (given / channels)


def batch_norm(norm: str, kind: type[nn.Module], features: int) -> list[nn.Module]:
    """Return the layers that `norm` adds after a layer: none, or one BatchNorm.

    Raises:
        SpecError: an unknown norm.
    """
    if norm not in ("none", "batch"):
        raise SpecError(f"{norm!r} is not known", "choose none or batch", key="model.norm")
    return [kind(features)] if norm == "batch" else []


def norm_layer(norm: str, groups: int, channels: int) -> nn.Module:
    """Return BatchNorm for "batch", GroupNorm for "group", and the identity for "none".

    Raises:
        SpecError: `groups` does not divide `channels`.
    """
    if norm != "group":
        return {"batch": nn.BatchNorm2d, "none": nn.Identity}[norm](channels)
    if channels % groups:
        raise SpecError(
            f"is {groups}, and a layer has {channels} channels", f"write a divisor of {channels}", key="model.groups"
        )
    return nn.GroupNorm(groups, channels)
