"""A dataset of random images."""

from collections.abc import Sequence

import torch

from kuiper.data import Dataset


def noise(seed: int, shape: Sequence[int]) -> Dataset:
    """Return 2,000 training and 100 test samples of ten classes."""
    generator = torch.Generator().manual_seed(seed)
    x, y = torch.randn(2100, *shape, generator=generator), torch.randint(10, (2100,), generator=generator)
    return Dataset(x[:2000], y[:2000], x[2000:], y[2000:], classes=10)
