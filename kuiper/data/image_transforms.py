"""Augmentations that act on pixels before normalization: black padding, and transforms that `augment` names inline.

Datasets hold normalized images, so the normalization is undone for a transform and applied again afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import torch
from PIL import Image
from torch import Tensor

from kuiper._base.memory.transfer import upload
from kuiper.boundary.seeding import seeded
from kuiper.data.dataset import Dataset
from kuiper.data.source import probe_indices
from kuiper.errors import SpecError

_DIGITS_WHITE = 16
_REMEDY = (
    "give a transform from an image tensor to one of the same shape and dtype; "
    "the dataset itself resizes, converts and normalizes"
)


def with_transforms(
    data: Dataset, build: Callable[[Mapping[str, Any]], Any], preprocess: Callable[[Image.Image], Tensor] | None
) -> Dataset:
    """Return the dataset with its value of black, and with an `ImageTransform` for each inline entry of `augment`.

    Args:
        build: instantiates a mapping with a `_target_`.
        preprocess: that of a pretrained model, which has replaced the dataset's normalization.

    Raises:
        SpecError: a transform cannot be built, or fails on some training images.
    """
    if all(isinstance(entry, str) and entry != "random_crop_black" for entry in data.augment):
        return data
    mean, std = _normalization(data, preprocess)
    images = data.train.take(probe_indices(len(data.train)))[0].cpu()
    pixels = images * std + mean
    is_8_bit = bool(pixels.max() > 1.5 and (pixels - pixels.round().clamp(0, 255)).abs().max() < 0.01)
    if is_8_bit and pixels.max() < _DIGITS_WHITE + 0.5:  # torchvision takes 255 for white.
        mean, std = mean * 255 / _DIGITS_WHITE, std * 255 / _DIGITS_WHITE

    def prepared(entry: Any) -> ImageTransform:
        try:
            with seeded(0):
                function = build(entry) if isinstance(entry, Mapping) else entry
        except (TypeError, ValueError) as error:
            message = f"{entry['_target_']} raised {type(error).__name__}: {error}"
            remedy = "correct its arguments; a function of the image needs `_partial_: true`"
            raise SpecError(message, remedy, key="dataset.augment") from error
        if type(function).__name__ == "RandomErasing":  # torchvision's recipes put it after Normalize
            transform = ImageTransform(function, torch.zeros(()), torch.ones(()), is_8_bit=False)
        else:
            transform = ImageTransform(function, mean, std, is_8_bit)
        transform(images, 0)
        return transform

    entries = tuple(entry if isinstance(entry, str | ImageTransform) else prepared(entry) for entry in data.augment)
    return replace(data, augment=entries, _black=-mean / std)


class ImageTransform:
    """Applies a function to each image of a batch on the CPU, in the units of `images * std + mean`."""

    def __init__(self, function: Callable[[Tensor], Any], mean: Tensor, std: Tensor, is_8_bit: bool) -> None:
        self._function, self._mean, self._std, self._is_8_bit = function, mean, std, is_8_bit

    def __call__(self, images_bchw: Tensor, key: int) -> Tensor:
        """Transform a normalized batch. The key seeds the global generators."""
        pixels = images_bchw.cpu() * self._std + self._mean
        if self._is_8_bit:
            pixels = pixels.round_().clamp_(0, 255).byte()
        with seeded(key):
            changed = torch.stack([self._transform(image) for image in pixels])
        return upload((changed - self._mean) / self._std, images_bchw.device)

    def _transform(self, image: Tensor) -> Tensor:
        name = type(self._function).__name__
        try:
            result = self._function(image)
        except Exception as error:
            message = f"{name} raised {type(error).__name__} for {_describe(image)}: {error}"
            raise SpecError(message, _REMEDY, key="dataset.augment") from error
        if not isinstance(result, Tensor) or (result.shape, result.dtype) != (image.shape, image.dtype):
            raise SpecError(f"{name} turns {_describe(image)} into {_describe(result)}", _REMEDY, key="dataset.augment")
        return result


def _describe(image: Any) -> str:
    return f"{image.dtype} {list(image.shape)}" if isinstance(image, Tensor) else type(image).__name__


def _normalization(data: Dataset, preprocess: Callable[[Image.Image], Tensor] | None) -> tuple[Tensor, Tensor]:
    """Return the mean and the standard deviation (c, 1, 1) with which the images were normalized."""
    known = data._preprocessing or {}
    if preprocess is not None and "mean" not in known:
        black, white = (preprocess(Image.new("RGB", (32, 32), name))[:, :1, :1] for name in ("black", "white"))
        std = 255 / (white - black)
        return -black * std, std
    mean, std = (torch.tensor(known.get(key, unset)).float().view(-1, 1, 1) for key, unset in (("mean", 0), ("std", 1)))
    return mean, std
