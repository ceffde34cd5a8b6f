"""Class labels of samples whose targets are floats: binary targets and soft labels. Partitions go by these labels."""

from __future__ import annotations

from dataclasses import replace

import torch

from kuiper.data.dataset import Dataset
from kuiper.data.progress import Progress
from kuiper.data.targets import are_soft_labels, class_of

LEARNS_CLASSES = ("kuiper.tasks.classification.Classification", "kuiper.tasks.binary.Binary")
_READ_AT_ONCE = 64


def with_class_labels(data: Dataset, binary: bool) -> Dataset:
    """Return the dataset with a class for each training sample. Its batches keep their targets.

    Targets that are neither binary nor soft labels are left for the task to refuse.
    """
    targets = data.example[1]
    is_binary = isinstance(targets, torch.Tensor) and targets.numel() == len(targets)
    if not (is_binary if binary else are_soft_labels(targets)):
        return data
    train, classes = data.train, max(2, data.classes)
    if train.labels is not None:
        return replace(data, classes=classes)
    may_mix = getattr(getattr(train, "collate", None), "collate_fn", None)  # MixUp mixes the samples of a batch
    progress, labels = Progress("reading the train labels", len(train)), []
    for _, batch in train.batches(1 if may_mix else _READ_AT_ONCE):
        labels.append(class_of(batch))
        progress.advance(len(batch))
    train.labels = torch.cat(labels)
    return replace(
        data,
        classes=classes,
        train_x=train,
        train_y=train.labels,
        test_x=data.test,
        test_y=data.test.labels,
        validation_x=data.validation,
    )
