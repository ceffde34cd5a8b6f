"""torchvision's common transforms on a whole batch, with the random draws and the bits of one image at a time.

Transforms are recognised by the name of their exact type, so torchvision is not imported.
Images are (b, c, h, w) here, also at a stage where torchvision has a PIL image.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import numpy as np
import torch
from numpy.lib.stride_tricks import sliding_window_view
from torch import Tensor

Step = Callable[[Tensor, Iterator[Tensor]], Tensor]
"""A transform of images, which it may overwrite. It takes the next random numbers (b,) that it has declared."""
UNIFORM = 0
"""Declares a draw from [0, 1). Any other number n declares a draw from the integers 0 to n - 1."""


class Unsupported(Exception):
    """A part of a dataset that is not known to give the same values in whole batches. The message names it."""


class Pipeline:
    """The batch form of a transform of PIL images.

    Args:
        size: height and width of the images.

    Attributes:
        draws: the random numbers that one image takes from torch's generator, in order; see `UNIFORM`.

    Raises:
        Unsupported: the transform has an unknown part or option.
    """

    def __init__(self, transform: Any, size: tuple[int, ...]) -> None:
        self.draws: list[int] = []
        self._steps: list[Step] = []
        self._size, self._is_pil, self._is_float = size, True, False
        if transform is not None:
            self._add(transform)
        if self._is_pil:
            raise Unsupported("the samples are PIL images")

    def __call__(self, images: Tensor, numbers: Iterator[Tensor]) -> Tensor:
        """Transform uint8 images, with one tensor (b,) of random numbers for each of `draws`."""
        for step in self._steps:
            images = step(images, numbers)
        return images

    def _add(self, transform: Any) -> None:
        kind = type(transform)
        name, is_v2 = kind.__qualname__, kind.__module__.startswith("torchvision.transforms.v2.")
        if not is_v2 and kind.__module__ != "torchvision.transforms.transforms":
            raise Unsupported(f"the transform {getattr(transform, '__name__', name)} is not one of torchvision's")
        own = vars(transform)
        if own.get("_forward_hooks") or own.get("_forward_pre_hooks") or any(map(callable, own.values())):
            raise Unsupported(f"the transform {name} calls a function or a hook")
        match name:
            case "Compose":
                for part in transform.transforms:
                    self._add(part)
            case "RandomCrop":
                self._add_crop(transform, is_v2)
            case "RandomHorizontalFlip" | "RandomVerticalFlip":
                self.draws.append(UNIFORM)
                self._steps.append(partial(_flip, 3 if name == "RandomHorizontalFlip" else 2, transform.p))
            case "ToTensor" if self._is_pil:
                self._steps.append(lambda images, _: images.to(torch.get_default_dtype()).div_(255))
                self._is_pil, self._is_float = False, True
            case "ToImage" | "PILToTensor":
                self._is_pil = False
            case "ToPureTensor":
                pass
            case "ToDtype" if not self._is_pil and transform.dtype in (torch.float32, torch.float64):
                self._steps.append(lambda images, _: images.to(transform.dtype))
                if transform.scale and not self._is_float:
                    self._steps.append(lambda images, _: images.mul_(1.0 / 255))  # not the bits of ToTensor's division
                self._is_float = True
            case "Normalize" if self._is_float:
                self._steps.append(partial(_normalize, transform.mean, transform.std))
            case _:
                raise Unsupported(f"the transform {name} has no batch form")

    def _add_crop(self, crop: Any, is_v2: bool) -> None:
        if is_v2:
            left, right, top, bottom = crop.padding or [0] * 4
        else:
            sides = list(crop.padding) if isinstance(crop.padding, tuple | list) else [crop.padding or 0]
            left, top, right, bottom = (sides * 4)[:4]
        (height, width), fill = crop.size, crop.fill
        spare = self._size[0] + top + bottom - height, self._size[1] + left + right - width
        if min(left, top, right, bottom, *spare) < 0:
            raise Unsupported("RandomCrop has a negative padding, or is larger than the padded image")
        if type(fill) not in (int, float) or not (self._is_float or fill in range(256)):
            raise Unsupported(f"RandomCrop has fill={fill!r}")
        # v2 draws only along an axis that has room. The first version draws along both, unless neither has.
        is_drawn = [room > 0 if is_v2 else any(spare) for room in spare]
        self.draws += [room + 1 for room, drawn in zip(spare, is_drawn, strict=True) if drawn]
        padding = (0, 0), (0, 0), (top, bottom), (left, right)
        options = {"constant_values": fill} if crop.padding_mode == "constant" else {"mode": crop.padding_mode}

        def step(images: Tensor, numbers: Iterator[Tensor]) -> Tensor:
            rows, columns = (next(numbers).numpy() if drawn else 0 for drawn in is_drawn)
            windows = sliding_window_view(np.pad(images.numpy(), padding, **options), (height, width), (2, 3))
            return copied(windows[np.arange(len(images)), :, rows, columns])

        self._steps.append(step)
        self._size = height, width


def copied(array: np.ndarray) -> Tensor:
    """Copy an array to contiguous memory with torch's alignment, on which the bits of a matrix product can depend."""
    return torch.from_numpy(array).clone(memory_format=torch.contiguous_format)


def _flip(axis: int, probability: float, images: Tensor, numbers: Iterator[Tensor]) -> Tensor:
    chosen = (next(numbers) < probability).nonzero()[:, 0]
    return images.index_copy_(0, chosen, images.index_select(0, chosen).flip(axis))


def _normalize(mean: Any, std: Any, images: Tensor, _: Iterator[Tensor]) -> Tensor:
    mean, std = (torch.as_tensor(each, dtype=images.dtype) for each in (mean, std))
    mean, std = (each.view(-1, 1, 1) if each.ndim == 1 else each for each in (mean, std))
    return images.sub_(mean).div_(std)
