"""Class labels of samples whose targets are floats: binary targets and soft labels. Partitions go by these labels."""

from __future__ import annotations

from dataclasses import replace

import torch

from kuiper.data.dataset import Dataset
from kuiper.data.progress import Progress
from kuiper.data.targets import are_soft_labels, class_of

LEARNS_CLASSES = ("kuiper.tasks.classification.Classification", "kuiper.tasks.binary.Binary")


def with_class_labels(data: Dataset, binary: bool) -> Dataset:
    """Return the dataset with a class for each training sample. Targets that are not classes are left to the task."""
    targets = data.example[1]
    if not isinstance(targets, torch.Tensor) or not (
        targets.numel() == len(targets) if binary else are_soft_labels(targets)
    ):
        return data
    classes = max(2, data.classes)
    if data.train.labels is not None:
        return replace(data, classes=classes)
    if data.in_memory:
        sets = {
            name: each for name in ("train_y", "test_y", "validation_y") if (each := getattr(data, name)) is not None
        }
        if not all(((each == 0) | (each == 1)).all() for each in sets.values()):
            return data
        return replace(data, classes=classes, **{name: class_of(each) for name, each in sets.items()})
    source, labels = data.train, []
    progress = Progress("reading the train labels", len(source))
    for _, batch in source.batches(1):  # one at a time, since MixUp mixes the samples of a batch
        labels.append(int(class_of(batch)))
        progress.advance(1)
    source.labels = torch.tensor(labels)
    return replace(data, classes=classes, train_y=source.labels)


def has_soft_labels(data: Dataset) -> bool:
    """Return True if the targets are still probabilities after `with_class_labels`."""
    return data.train_y.is_floating_point() if data.in_memory else are_soft_labels(data.example[1])
