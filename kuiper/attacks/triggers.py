"""Backdoor triggers: patches of pixels in images, words at the start of texts, and the user's functions.

Letters: b samples, c channels, h height, w width, l tokens.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils._pytree import tree_map, tree_map_only

from kuiper import random
from kuiper.attacks.poisoning import Trigger
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.fingerprints import fingerprint
from kuiper.data import Dataset
from kuiper.data.silos import ClientData
from kuiper.data.source import probe_indices, tensors_in
from kuiper.data.tokens import UNKNOWN
from kuiper.data.whole_batch import model_inputs, on_model_inputs
from kuiper.errors import SpecError
from kuiper.models._shapes import PADDING

_PROBED = 256  # training images in which white is looked for
_LONG = 8192  # words of a text that shows where a dataset truncates


def white(data: Dataset) -> Tensor:
    """Return white (c,) as the dataset has normalized it: the largest value of each channel in 256 training images.

    Raises:
        SpecError: the samples are not images.
    """
    if isinstance(data, ClientData):
        return torch.tensor([report["white"] for report in data.silos.reports]).amax(0)
    example = model_inputs(data.example[0])
    if not (isinstance(example, Tensor) and example.is_floating_point() and example.ndim == 4):
        raise SpecError(
            "needs images (channels, height, width), and the samples of this dataset are not",
            "for texts, write `words: ...`; for other samples, `trigger: {_target_: mine.function}`",
            key="attack.patches",
        )
    indices = probe_indices(len(data.train), _PROBED)
    parts = np.array_split(indices, -(-len(indices) // 32))
    return torch.stack([model_inputs(data.train.take(part)[0]).amax((0, 2, 3)) for part in parts]).amax(0)


def pixel_trigger(patches: Sequence[Sequence[int]], color_c: Tensor, shape: Sequence[int]) -> Trigger:
    """Return a trigger that paints patches [top, left, height, width] on images of a shape (c, h, w).

    Raises:
        SpecError: a patch is not inside the image.
    """
    for patch in patches:
        if patch[0] + patch[2] > shape[1] or patch[1] + patch[3] > shape[2]:
            raise SpecError(
                f"{list(patch)} is not inside the images of {shape[1]} x {shape[2]} pixels",
                "write [top, left, height, width], counted from 0",
                key="attack.patches",
            )

    def paint(images_bchw: Tensor, count: int) -> Tensor:
        painted, color = images_bchw.clone(), color_c.to(images_bchw)[:, None, None]
        for top, left, height, width in patches:
            painted[:count, :, top : top + height, left : left + width] = color
        return painted

    return on_model_inputs(paint)


def own_trigger(function: UserFunction, seed: int) -> Trigger:
    """Return a trigger that calls the user's function on a copy of the samples that are to carry it.

    Its random draws are keyed by these samples, so they differ between batches but not between processes.
    """

    def describe(value: Any) -> Any:
        return tree_map(lambda each: list(each.shape) if isinstance(each, Tensor) else type(each).__name__, value)

    def insert(old: Any, new: Any) -> Any:
        return old.slice_scatter(new.detach().to(old), end=len(new)) if isinstance(old, Tensor) else old

    def apply(inputs: Any, count: int) -> Any:
        chosen = tree_map_only(Tensor, lambda each: each[:count].clone(memory_format=torch.contiguous_format), inputs)
        shapes, checksums = describe(chosen), [fingerprint(each, set())[1] for each in tensors_in(chosen)]
        result = function.call_seeded(int(random.keys(seed, "trigger", sum(checksums) % 2**31)), chosen)
        if describe(result) != shapes:
            message = f"it returns {describe(result)!s:.200} for inputs of shape {shapes}"
            raise SpecError(message, "return the triggered inputs, as tensors of the same shapes", key=function.key)
        return tree_map(insert, inputs, {key: result[key] for key in inputs} if type(inputs) is dict else result)

    return on_model_inputs(apply)


def word_trigger(words: str, data: Dataset) -> Trigger:
    """Return a trigger that puts words before tokenized texts, and truncates these as the dataset does.

    Special tokens such as [CLS] and [SEP] stay at the ends.

    Raises:
        SpecError: the dataset has no tokenizer, its vocabulary lacks a word, or the words leave no room for a text.
    """
    if data.encode is None:
        raise SpecError(
            "needs the tokenizer of the dataset, and this one has none",
            "use texts of the datasets table, huggingface or leaf (sent140); for images, leave out words",
            key="attack.words",
        )
    probes = data.encode(["", words, "a " * _LONG])
    left = isinstance(probes, Mapping) and not probes["attention_mask"][1, 0]
    probes = _rotated(probes, -1) if left else probes
    ids = probes["input_ids"] if isinstance(probes, Mapping) else probes
    special, with_words, limit = _lengths(probes).tolist()
    added = with_words - special
    if not added or (ids is probes and UNKNOWN in ids[1]):
        raise SpecError(
            f"the vocabulary of the dataset does not have {words!r}",
            "choose rare words of the training texts, or raise dataset.words",
            key="attack.words",
        )
    if with_words >= limit:
        raise SpecError(
            f"{words!r} leaves no room for a text in {limit} tokens",
            "choose fewer words, or raise dataset.length",
            key="attack.words",
        )
    before = int((ids[0, :special] == ids[1, :special]).cumprod(0).sum())

    def insert(texts: Any, count: int) -> Any:
        old_b = _lengths(texts)[:, None]
        width = (texts["input_ids"] if isinstance(texts, Mapping) else texts).shape[1]
        added_b = added * (torch.arange(len(old_b), device=old_b.device)[:, None] < count)
        new_b = (old_b + added_b).clamp(max=max(limit, width))
        at_l = torch.arange(max(width, int(new_b.max())), device=old_b.device)
        # Indices into the old tokens, then the trigger, then one padding token.
        index_bl = torch.where(at_l >= new_b - (special - before), at_l + old_b - new_b, at_l - added_b)
        index_bl = torch.where(
            at_l < before + added_b, torch.where(at_l < before, at_l, width + at_l - before), index_bl
        )
        index_bl = torch.where(at_l < new_b, index_bl, width + added)

        def gathered(tokens_bl: Tensor, probed: Tensor) -> Tensor:
            more = torch.cat([probed[1, before : before + added], probed[0, -1:]]).to(tokens_bl)
            return torch.cat([tokens_bl, more.expand(len(tokens_bl), -1)], 1).gather(1, index_bl)

        return tree_map(gathered, texts, probes)

    return (lambda texts, count: _rotated(insert(_rotated(texts, -1), count), 1)) if left else insert


def _rotated(texts: Any, direction: int) -> Any:
    """Move the padding of each text from the left to the right (-1), or back (1)."""
    mask_bl = texts["attention_mask"]
    width = mask_bl.shape[1]
    index_bl = (torch.arange(width, device=mask_bl.device) + direction * mask_bl.sum(1, keepdim=True)) % width
    return tree_map(lambda tokens_bl: tokens_bl.gather(1, index_bl), texts)


def _lengths(texts: Any) -> Tensor:
    """Return the number of tokens (b,) of each text before its padding."""
    return (texts["attention_mask"] if isinstance(texts, Mapping) else texts != PADDING).sum(1)
