"""The bytes beside a client's update: its `upload`, and the numbers for which the channel has no column."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from kuiper._base.score.names import NUMBERS
from kuiper.boundary.messages import pack, unpack
from kuiper.link import Gathered
from kuiper.link.channel import ATTACHED
from kuiper.link.gathered import attached_column


def attached(uploads: Sequence[np.ndarray], numbers: Mapping[str, np.ndarray]) -> np.ndarray:
    """Return the column ATTACHED from packed uploads and the numbers (k,) of their clients, NaN where one has none."""

    def joined(index: int, upload: np.ndarray) -> np.ndarray:
        own = {name: np.array(each[index]) for name, each in numbers.items() if not np.isnan(each[index])}
        return pack(unpack(upload, torch.device("cpu")) | {"numbers": own}, "") if own else upload

    return attached_column([joined(index, upload) for index, upload in enumerate(uploads)])


def opened(answers: Gathered, device: torch.device) -> tuple[Gathered, list[dict[Any, Any]]]:
    """Move the column ATTACHED out of some answers. Return them with a column for each number, and their uploads."""
    parts = [unpack(each, device) for each in answers.columns.pop(ATTACHED)]
    late: dict[str, np.ndarray] = {}
    for index, each in enumerate(parts):
        for name, value in each.get("numbers", {}).items():
            is_name = isinstance(name, str) and name.startswith(NUMBERS) and name != "train_clock"
            if is_name and isinstance(value, np.ndarray) and (value.shape, value.dtype) == ((), np.float64):
                late.setdefault(name, np.full(len(parts), np.nan))[index] = value
    return replace(answers, columns=late | answers.columns), [each.get("upload", {}) for each in parts]
