"""A validation set: training samples that are neither trained on nor part of the test score."""

from __future__ import annotations

from dataclasses import fields, replace
from typing import Any

import numpy as np

from kuiper.data.dataset import Dataset
from kuiper.data.masking import FixedMasks
from kuiper.data.sampling import stratified_order
from kuiper.data.source import Source
from kuiper.errors import SpecError


def hold_out(data: Dataset, fraction: float, seed: int) -> Dataset:
    """Return the dataset with a part of its training set, drawn by seed, as its validation set.

    Both parts hold the classes in the proportion of the whole. The remaining training samples keep their order.

    Args:
        fraction: of the training set, rounded to whole samples.

    Raises:
        SpecError: that is no sample at all, or leaves none to train on.
    """
    total = len(data.train)
    count = round(fraction * total)
    if not 0 < count < total:
        raise SpecError(
            f"validation: {fraction:g} of {total} training samples is {count}, which empties a set",
            "write 0 for none, or another fraction",
        )
    order = stratified_order(data.labels.numpy(), seed, "validation")
    held, stays = (np.sort(part) for part in (order[:count], order[count:]))
    training = {one.name: getattr(data, one.name) for one in fields(data) if one.name.startswith("train_")}
    validation = data.train.subset(held)
    if data.masked:
        validation = FixedMasks(validation, data.masked, data.vocabulary, seed)
    x, y = validation.take(np.arange(count)) if data.in_memory else (validation, validation.labels)
    return replace(
        data,
        **{name: _select(each, stays) for name, each in training.items()},
        validation_x=x,
        validation_y=y,
    )


def _select(values: Any, indices: np.ndarray) -> Any:
    if values is None:
        return None
    return values.subset(indices) if isinstance(values, Source) else values[indices]
