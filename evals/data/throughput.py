"""Samples per second from JPEG files, against a DataLoader: `python evals/data/throughput.py FOLDER`."""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import Any

import numpy as np
import torch
from inputs import NORMALIZE, prepare
from job import write_results
from PIL import ImageOps
from torch.utils.data import DataLoader

from kuiper.attacks.adversary import Adversary
from kuiper.data import Dataset
from kuiper.data.datasets.image_folder import image_folder
from kuiper.data.from_torch import from_torch
from kuiper.data.prefetch import with_prefetch
from kuiper.learner import Batches
from kuiper.models._torchvision import import_torchvision

BATCH, SIZE, WARM_UP = 32, 224, 6


def training_batches(data: Dataset, workers: int | None) -> Iterator[Any]:
    """Yield batches as one worker of a synchronous job requests them: one call per step."""
    nobody = Adversary(np.empty(0, np.int64), "none", None, 1)
    batches = Batches(with_prefetch(data, workers), [np.arange(len(data.train))], BATCH, 1, nobody)
    for step in count(1):
        for walk in batches.walks(np.arange(1), range(step, step + 1)):
            yield from walk


def rate(batches: Iterator[Any], timed: int) -> float:
    """Return samples per second after a warm-up. Each batch is read once, as a model would."""
    for _ in islice(batches, WARM_UP):
        pass
    start, samples = time.perf_counter(), 0
    for inputs, _ in islice(batches, timed):
        inputs.sum()
        samples += len(inputs)
    return samples / (time.perf_counter() - start)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="for the generated inputs")
    parser.add_argument("--batches", type=int, default=60)
    parser.add_argument("--repeats", type=int, default=3)
    arguments = parser.parse_args()
    prepare(arguments.folder)
    torch.set_num_threads(1)
    root, vision = arguments.folder.absolute() / "1000", import_torchvision()
    steps = [partial(ImageOps.fit, size=(SIZE, SIZE)), vision.transforms.ToTensor()]
    transform = vision.transforms.Compose([*steps, vision.transforms.Normalize(**NORMALIZE)])
    train, test = (vision.datasets.ImageFolder(root / part, transform) for part in ("train", "test"))
    sampler = torch.utils.data.RandomSampler(train, num_samples=BATCH * (arguments.batches + 100))
    with tempfile.TemporaryDirectory() as os.environ["KUIPER_CACHE"]:
        computed = image_folder(1, str(root), SIZE, storage="files")
    given, own = image_folder(1, str(root), SIZE, normalize=NORMALIZE, storage="files"), from_torch(train, test)
    torch.testing.assert_close(given.example, own.example)
    lines = ["# Samples per second", "", "| Cores | Reader | Samples/s | Ratio to DataLoader |", "|--:|---|--:|--:|"]
    available = sorted(os.sched_getaffinity(0))
    for cores in sorted({1, min(4, len(available))}):
        os.sched_setaffinity(0, available[:cores])
        processes = cores if cores > 1 else 0
        readers = {
            "DataLoader": DataLoader(train, BATCH, sampler=sampler, num_workers=processes).__iter__,
            "`image_folder`, given statistics": partial(training_batches, given, None),
            "`image_folder`, computed statistics": partial(training_batches, computed, None),
            "torch Dataset": partial(training_batches, own, processes),
        }
        runs = [[rate(start(), arguments.batches) for start in readers.values()] for _ in range(arguments.repeats)]
        medians = [statistics.median(column) for column in zip(*runs, strict=True)]
        for name, median in zip(readers, medians, strict=True):
            lines.append(f"| {cores} | {name} | {median:.0f} | {median / medians[0]:.2f} |")
    os.sched_setaffinity(0, available)
    write_results(__file__, lines)


if __name__ == "__main__":
    main()
