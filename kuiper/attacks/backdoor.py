"""Backdoors: train on samples that carry a trigger and the label of a target class."""

from collections.abc import Sequence
from itertools import cycle

import numpy as np
import torch

from kuiper.attacks.poisoning import Poisoning, Trigger, window
from kuiper.attacks.triggers import pixel_trigger, white, word_trigger
from kuiper.data import Dataset
from kuiper.errors import SpecError

_CORNER = [[0, 0, 5, 5]]


def backdoor(
    data: Dataset,
    attackers: np.ndarray,
    *,
    target: int = 0,
    fraction: float = 0.3,
    patches: Sequence[Sequence[int]] = _CORNER,
    color: float | None = None,
    words: str | None = None,
    trigger: Trigger | None = None,
    distributed: bool = False,
    start: int | None = None,
    end: int | None = None,
    every: int | None = None,
    boost: float | None = None,
    neurotoxin: float = 0.0,
    local_steps: int | None = None,
    lr_scale: float | None = None,
) -> Poisoning:
    """Plan a backdoor with a pixel or a word trigger (Gu et al. 2017, Bagdasaryan et al. 2020).

    Args:
        attackers: (b,) ids, ascending.
        patches: [top, left, height, width] of each part of a pixel trigger.
        color: of the patches, as a normalized value; None for white.
        words: a word trigger in place of the patches.
        trigger: any other trigger in place of the patches.
        distributed: attackers take the patches or words in turn, one each, and tests show all (Xie et al. 2020).
        start, end, every: see `window`.
        target, fraction, boost, neurotoxin, local_steps, lr_scale: see `Poisoning`.

    Raises:
        SpecError: the target or the trigger does not fit the dataset.
    """
    if target >= data.classes:
        raise SpecError(
            f"is {target}, and the dataset has {data.classes} classes",
            f"write 0 to {data.classes - 1}",
            key="attack.target",
        )
    if trigger is not None:
        whole, parts = trigger, [trigger]
    elif words is None:
        color_c = white(data)
        color_c = color_c if color is None else torch.full_like(color_c, color)
        whole = pixel_trigger(patches, color_c, data.shape)
        parts = [pixel_trigger([patch], color_c, data.shape) for patch in patches] if distributed else [whole]
    else:
        whole = word_trigger(words, data)
        parts = [word_trigger(word, data) for word in words.split()] if distributed else [whole]
    triggers = dict(zip(attackers.tolist(), cycle(parts)))
    steps = window(start, end, every)
    return Poisoning(target, whole, triggers, fraction, steps, boost or 1.0, neurotoxin, local_steps, lr_scale or 1.0)
