"""The split of a job's samples as plain indices, for a script."""

from typing import Any

import numpy as np

from kuiper.runtime.build.adversary import build_adversary
from kuiper.runtime.build.batches import build_batches
from kuiper.runtime.build.data import load_data
from kuiper.runtime.build.settings import Settings, Site
from kuiper.runtime.conditions import split_digest


def split_indices(settings: Settings) -> tuple[str, dict[str, Any]]:
    """Return the condition `split`, and the positions of each part's samples in the training set as it was loaded."""
    data = load_data(settings, Site())
    batches = build_batches(settings, data.dataset, build_adversary(settings), "cpu")
    validation = np.array(data.dataset._validation_indices, np.int64)
    original = np.delete(np.arange(len(data.dataset.train) + len(validation)), validation)
    held_out = batches.data.held_out or [np.zeros(0, np.int64)] * settings.n
    return split_digest(data.digests, batches), {
        "train": [original[batches.shard(node)].tolist() for node in range(settings.n)],
        "held_out": [original[each].tolist() for each in held_out],
        "validation": validation.tolist(),
    }
