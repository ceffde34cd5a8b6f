"""Class labels of samples whose targets are binary, soft labels or a column (N, 1). Partitions go by these labels."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor

from kuiper.boundary.seeding import seeded
from kuiper.data.dataset import Dataset
from kuiper.data.progress import Progress
from kuiper.data.source import Source
from kuiper.data.targets import are_soft_labels, class_of, is_label_column

LEARNS_CLASSES = ("kuiper.tasks.classification.Classification", "kuiper.tasks.binary.Binary")
_READ_AT_ONCE = 64


def with_class_labels(data: Dataset, binary: bool) -> Dataset:
    """Return the dataset with a class for each training sample. Its batches keep their targets.

    Targets of other kinds are left for the task to refuse.
    """
    targets = data.example[1]
    is_binary = isinstance(targets, torch.Tensor) and targets.numel() == len(targets)
    if not (is_binary if binary else are_soft_labels(targets) or is_label_column(targets)):
        return data
    train, classes = data.train, max(2, data.classes)
    if train.labels is not None:
        return replace(data, classes=classes)
    train.labels = torch.cat([class_of(batch) for batch in _targets(train)])
    return replace(
        data,
        classes=classes,
        train_x=train,
        train_y=train.labels,
        test_x=data.test,
        test_y=data.test.labels,
        validation_x=data.validation,
    )


def labels_of_test_set(data: Dataset) -> Tensor | None:
    """Return the classes of the test samples, also if `with_class_labels` has derived those of the training set."""
    if data.train.labels is None or data.test.labels is not None:
        return data.test.labels
    return torch.cat([class_of(targets) for _, targets in data.test.batches(_READ_AT_ONCE)])


def apparent_classes(data: Dataset) -> Tensor | None:
    """Return a class for each training sample, if its targets are whole numbers or soft labels; otherwise None.

    This serves the partition of a job whose task does not say that the targets are classes.
    """
    if _apparent_class(data.example[1]) is None:
        return None
    found = []
    with seeded(0):  # Reading must not shift the draws of the user's partition.
        for batch in _targets(data.train):
            if (classes := _apparent_class(batch)) is None:
                return None
            found.append(classes)
    return torch.cat(found).cpu().unique(return_inverse=True)[1]


def _apparent_class(targets: Any) -> Tensor | None:
    if not isinstance(targets, Tensor):
        return None
    if targets.numel() == len(targets):
        return None if targets.float().frac().any() else targets.reshape(-1).long()
    return targets.argmax(1) if are_soft_labels(targets.float()) else None


def _targets(train: Source) -> Iterator[Any]:
    may_mix = getattr(getattr(train, "collate", None), "collate_fn", None)  # MixUp mixes the samples of a batch
    progress = Progress("reading the train labels", len(train))
    for _, batch in train.batches(1 if may_mix else _READ_AT_ONCE):
        yield batch
        progress.advance(len(batch))
