"""The samples of torchvision's in-memory image Datasets, with their own values and types, from batch operations."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.batch_reader import parts_of, read_batch
from kuiper.data.batch_transforms import Unsupported
from kuiper.data.source import SMALL_BYTES


def read_images(dataset: Any, indices: Sequence[int]) -> list[tuple[Tensor, int]]:
    """Return some samples, with the random draws that reading them in turn makes; [] if that is not possible."""
    with suppress(Unsupported):
        (images, labels), generator = read_batch(dataset, np.array(indices), key=None)
        if generator is not None:
            torch.set_rng_state(generator.get_state())
        return list(zip(images.unbind(), labels.tolist(), strict=True))
    return []


class TransformedImages:
    """Some samples that are transformed at once and then read singly. It holds none if they are random or large."""

    def __init__(self, dataset: Any, indices: Sequence[int]) -> None:
        self._samples: dict[int, tuple[Any, ...]] = {}
        with suppress(Unsupported):
            chosen = np.array(indices)
            (first, _), generator = read_batch(dataset, chosen[:1], key=0)
            if generator is not None or first.nbytes * len(chosen) > SMALL_BYTES:
                return
            (images, labels), generator = read_batch(dataset, chosen, key=0)
            samples = list(zip(images.unbind(), labels.tolist(), strict=True))
            for inner, places, rows in parts_of(dataset, chosen, np.arange(len(chosen))) if generator is None else ():
                for place, row in zip(places.tolist(), rows.tolist(), strict=True):
                    self._samples[indices[row]] = inner, place, _sources(inner, place), *samples[row]

    def get(self, index: int) -> tuple[Tensor, int] | None:
        """Return a copy of a sample; None if it is not held, or if its pixels, label or transforms have changed."""
        if index not in self._samples:
            return None
        inner, place, sources, image, label = self._samples[index]
        return (image.clone(), label) if _sources(inner, place) == sources else None


def _sources(dataset: Any, index: int) -> tuple[Any, ...]:
    """Return the stored values and the transforms from which a Dataset makes a sample."""
    stored = dataset.data, dataset.targets if hasattr(dataset, "targets") else dataset.labels
    values = (np.asarray((each.numpy() if isinstance(each, Tensor) else each)[index]).tobytes() for each in stored)
    return *values, dataset.transform, *getattr(dataset.transform, "transforms", ()), dataset.target_transform
