"""Normalization with a given mean and standard deviation: the `normalize` parameter of datasets."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.arrays import to_float32
from kuiper.errors import SpecError

_REMEDY = "write for example `normalize: {mean: [0.485, 0.456, 0.406], std: [0.229, 0.224, 0.225]}`"


@dataclass(frozen=True)
class Normalize:
    """Computes (values / unit - mean) / std for each channel or feature. `unit` is 255 for pixels."""

    mean: Sequence[float]
    std: Sequence[float]
    unit: int = 255

    @classmethod
    def parse(cls, given: Any, channels: int, unit: int = 255) -> Normalize | None:
        """Check `{mean, std}`, each one number or one per channel; None stays None.

        Raises:
            SpecError: the keys, lengths or values are wrong.
        """
        if given is None:
            return None
        if not isinstance(given, Mapping) or set(given) != {"mean", "std"}:
            raise SpecError(f"{given!r} must have the keys mean and std", _REMEDY, key="dataset.normalize")
        mean, std = (_numbers(name, given[name], channels) for name in ("mean", "std"))
        if min(std) <= 0:
            raise SpecError(f"std is {given['std']!r}, and must be positive", _REMEDY, key="dataset.normalize")
        if unit == 255 and max(mean) > 1:
            raise SpecError(
                f"mean is {given['mean']!r}, but pixels are scaled to [0, 1] first",
                "divide mean and std by 255",
                key="dataset.normalize",
            )
        return cls(mean, std, unit)

    def __call__(self, values: np.ndarray) -> Tensor:
        """Return values (n, channels, ...) as normalized float32."""
        shape = (-1,) + (1,) * (values.ndim - 2)
        if self.unit == 1:  # in float64: values such as timestamps lose their differences in float32
            return to_float32((values - np.reshape(self.mean, shape)) / np.reshape(self.std, shape))
        mean, std = (torch.tensor(each).view(shape) for each in (self.mean, self.std))
        return to_float32(values).mul_(1 / (self.unit * std)).sub_(mean / std)


def _numbers(name: str, given: Any, channels: int) -> tuple[float, ...]:
    values = given if isinstance(given, list | tuple) else [given]
    numbers = all(isinstance(value, int | float) and np.isfinite(value) for value in values)
    if not numbers or len(values) not in (1, channels):
        raise SpecError(
            f"{name} is {given!r}; expected one number, or one per channel ({channels})",
            _REMEDY,
            key="dataset.normalize",
        )
    return tuple(map(float, values))
