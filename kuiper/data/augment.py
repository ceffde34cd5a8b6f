"""Live augmentation: tensor operations over whole batches, with one draw per sample.

Draws are a function of (seed, augmentation, node, step, sample): the same batch asked for twice is
augmented equally, in whichever process its node runs, and adding one augmentation leaves the draws of
another unchanged.

Letters: k nodes of a block, b samples, c channels, h height, w width, u draws.
"""

from collections.abc import Callable, Sequence
from difflib import get_close_matches
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper import random
from kuiper._base.memory.transfer import upload
from kuiper.errors import SpecError


def random_crop(images_bchw: Tensor, uniforms_b2: Tensor, padding: int | None = None) -> Tensor:
    """Shift every image by up to `padding` pixels along each axis, which crops what leaves the frame.

    Pixels that enter the frame repeat the nearest edge pixel. `random_crop_black` pads as torchvision does.

    Args:
        images_bchw: the batch.
        uniforms_b2: in [0, 1), the vertical and the horizontal draw of each image.
        padding: pixels; None takes an eighth of the height, the customary 4 at 32 x 32.
    """
    count, channels, height, width = images_bchw.shape
    padding = max(1, height // 8) if padding is None else padding
    shift_b2 = (uniforms_b2 * (2 * padding + 1)).floor().long() - padding
    device = images_bchw.device
    rows_bh = (torch.arange(height, device=device) + shift_b2[:, :1]).clamp(0, height - 1)
    columns_bw = (torch.arange(width, device=device) + shift_b2[:, 1:]).clamp(0, width - 1)
    return images_bchw[
        torch.arange(count, device=device)[:, None, None, None],
        torch.arange(channels, device=device)[:, None, None],
        rows_bh[:, None, :, None],
        columns_bw[:, None, None, :],
    ]


def random_crop_black(images_bchw: Tensor, uniforms_b2: Tensor, black_c11: Tensor | None = None) -> Tensor:
    """Crop like `random_crop`, but pad with normalized black, or else zeros: torchvision's RandomCrop."""
    count, channels, height, width = images_bchw.shape
    padding = max(1, height // 8)
    padded = images_bchw.new_empty(count, channels, height + 2 * padding, width + 2 * padding)
    padded[:] = 0 if black_c11 is None else upload(black_c11, padded.device)
    padded[:, :, padding:-padding, padding:-padding] = images_bchw
    top_b, left_b = (uniforms_b2 * (2 * padding + 1)).long().unbind(1)
    windows = padded.unfold(2, height, 1).unfold(3, width, 1)
    return windows[torch.arange(count, device=padded.device), :, top_b, left_b].contiguous()


def cutout(images_bchw: Tensor, uniforms_b2: Tensor) -> Tensor:
    """Zero a square of half the height around a random pixel, cut off at the border (DeVries & Taylor 2017)."""
    half, inside = max(1, images_bchw.shape[2] // 4), []
    for size, uniforms_b in zip(images_bchw.shape[2:], uniforms_b2.unbind(1), strict=True):
        offsets = torch.arange(size, device=images_bchw.device) - (uniforms_b[:, None] * size).long()
        inside.append((-half <= offsets) & (offsets < half))
    return images_bchw.masked_fill(inside[0][:, None, :, None] & inside[1][:, None, None, :], 0)


def random_flip(images_bchw: Tensor, uniforms_b1: Tensor) -> Tensor:
    """Mirror an image left to right where its draw in [0, 1) is below one half."""
    return torch.where(uniforms_b1[:, :, None, None] < 0.5, images_bchw.flip(-1), images_bchw)


def time_shift(images_bchw: Tensor, uniforms_b2: Tensor) -> Tensor:
    """Shift half of the spectrograms by up to a quarter of their frames (the width), and repeat the edge there."""
    width = images_bchw.shape[-1]
    shift_b = ((2 * uniforms_b2[:, 1] - 1) * width / 4).round() * (uniforms_b2[:, 0] < 0.5)
    return _frames(images_bchw, torch.arange(width, device=images_bchw.device) - shift_b[:, None])


def time_stretch(images_bchw: Tensor, uniforms_b2: Tensor) -> Tensor:
    """Speak faster or slower by up to a fifth in half of the spectrograms, whose width is time."""
    speed_b = 1 + (0.4 * uniforms_b2[:, 1] - 0.2) * (uniforms_b2[:, 0] < 0.5)
    return _frames(images_bchw, torch.arange(images_bchw.shape[-1], device=images_bchw.device) * speed_b[:, None])


def _frames(images_bchw: Tensor, positions_bw: Tensor) -> Tensor:
    """Return the columns at the nearest positions; those beyond an edge repeat it."""
    index_bw = positions_bw.round().long().clamp(0, images_bchw.shape[-1] - 1)
    return images_bchw.gather(-1, index_bw[:, None, None].expand_as(images_bchw))


# name -> (function of a batch and its draws, draws per image)
AUGMENTATIONS: dict[str, tuple[Callable[..., Tensor], int]] = {
    "random_crop": (random_crop, 2),
    "random_crop_zeros": (random_crop_black, 2),
    "random_crop_black": (random_crop_black, 2),
    "cutout": (cutout, 2),
    "random_flip": (random_flip, 1),
    "time_shift": (time_shift, 2),
    "time_stretch": (time_stretch, 2),
}


def augment(
    images_bchw: Tensor,
    names: Sequence[Any],
    seed: int,
    node: int | np.ndarray,
    step: int,
    black_c11: Tensor | None = None,
) -> Tensor:
    """Apply the named augmentations, in order, to a node's batch or to the batches of a block.

    Args:
        images_bchw: (b, c, h, w) of one node, or (k, b, c, h, w) of k nodes.
        names: keys of `AUGMENTATIONS`, or functions of one node's batch and a key (`kuiper.data.image_transforms`).
        seed: of the job.
        node: the node's id, or the k ids; a node draws the same alone and in a block.
        step: of the batch: asked again for the same step, the same comes back.
        black_c11: the normalized value of black; None for 0.

    Returns:
        a tensor like `images_bchw`, which is left unchanged.
    """
    nodes_k = np.atleast_1d(node)
    samples_b = np.arange(images_bchw.shape[-4])
    flat = images_bchw.flatten(0, -4)
    transforms = 0
    for name in names:
        if callable(name):
            keys_k = random.keys(seed, "augment transform", nodes_k, step, transforms).tolist()
            flat = torch.cat(list(map(name, flat.split(len(samples_b)), keys_k)))
            transforms += 1
            continue
        function, draws = AUGMENTATIONS[name]
        uniforms_kbu = random.uniforms(
            seed, f"augment {name}", nodes_k[:, None, None], step, samples_b[:, None], np.arange(draws)
        )
        fill = (black_c11,) if name == "random_crop_black" else ()
        flat = function(flat, upload(torch.from_numpy(uniforms_kbu.reshape(-1, draws)), flat.device), *fill)
    return flat.reshape(images_bchw.shape)


def check_names(names: Sequence[Any], shape: tuple[int, ...]) -> None:
    """Refuse unknown augmentations, and any augmentation of samples that are not images.

    Raises:
        SpecError: which name, and what could stand instead.
    """
    for name in names:
        is_transform = callable(name) or (isinstance(name, dict) and "_target_" in name)
        if not is_transform and str(name) not in AUGMENTATIONS:
            near = get_close_matches(str(name), AUGMENTATIONS, n=1, cutoff=0.5)
            raise SpecError(
                f"{name!r} is not an augmentation",
                f"did you mean {near[0]!r}?" if near else f"choose from {', '.join(AUGMENTATIONS)}",
                key="dataset.augment",
            )
    if names and len(shape) != 3:
        raise SpecError(
            f"{list(names)} needs images, the samples have shape {shape}",
            "leave augment empty for tables",
            key="dataset.augment",
        )
