"""Arrays of any number type as float32 tensors, without losing the differences between their samples.

All arithmetic is in float64: a column of timestamps has no spread left in float32, and one of 1e30 no finite
square. Arrays are read in blocks, so that no copy of a whole set is made in float64.

Letters: n samples, c features of a table or channels of images, p pixels (1 in a table).
"""

import logging
import math
from collections.abc import Iterator
from dataclasses import dataclass, fields
from functools import cached_property
from itertools import product
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.cache import Entry
from kuiper.data.progress import Progress
from kuiper.errors import SpecError

log = logging.getLogger(__name__)

_BLOCK = 1 << 22  # values that are converted at once
_LOOKED_UP = 1 << 16  # bytes at once: their indices stay in the cache
_BYTES = np.arange(256, dtype=np.uint8)[None, None]
_EXACT = 1e-3  # of a feature's spread: the largest error that float32 may bring in


@dataclass(frozen=True)
class Standardizer:
    """Gives each feature (of tables) or channel (of images) mean 0 and deviation 1 over a training set.

    Features that are constant there are only centred. Standardizing batch by batch gives the same bits as all samples
    at once.
    """

    scale: _Scale
    mean_c: np.ndarray
    deviation_c: np.ndarray

    @classmethod
    def checked(cls, train: np.ndarray, test: np.ndarray, names: tuple[str, str]) -> Standardizer:
        """Check that both sets are finite, and return the statistics of the first.

        Args:
            train, test: (n, features) or (n, channels, height, width), any integers or floats, of any byte order.
            names: of the two in messages.
        """
        _check_values(train, test, names)
        return cls.of(train, _is_wide_float(train) or _is_wide_float(test))

    @classmethod
    def of(cls, train: Any, wide: bool = False) -> Standardizer:
        """Compute the statistics in two passes over slices of `train`; `wide` if values may exceed float32."""
        scale = _Scale.of(*_extremes(train), wide)
        count, total_c, squares_c = 0, np.zeros(len(scale.low_c)), np.zeros(len(scale.low_c))
        for _, offset_ncp in scale.blocks(train):
            count += offset_ncp.shape[0] * offset_ncp.shape[2]
            total_c = total_c + offset_ncp.sum((0, 2))
            squares_c = squares_c + np.square(offset_ncp, out=offset_ncp).sum((0, 2))
        return cls(scale, *scale.moments(count, total_c, squares_c))

    @classmethod
    def of_counts(cls, counts: np.ndarray) -> Standardizer:
        """Compute the same from the histograms (c, 256) of uint8 samples. Sums are exact up to 10^11 pixels."""
        low_c, high_c = np.array([np.flatnonzero(row)[[0, -1]] for row in counts], np.uint8).T
        scale = _Scale.of(low_c, high_c, wide=False)
        offsets = scale.offsets(_BYTES)[0]
        return cls(scale, *scale.moments(counts[0].sum(), (counts * offsets).sum(1), (counts * offsets**2).sum(1)))

    def save(self, entry: Entry) -> None:
        """Store the statistics in a cache entry."""
        for name, array in (vars(self.scale) | {"mean_c": self.mean_c, "deviation_c": self.deviation_c}).items():
            entry.append(name, array)

    @classmethod
    def load(cls, entry: Entry) -> Standardizer:
        """Return the statistics that `save` stored."""
        return cls(_Scale(*(entry[field.name] for field in fields(_Scale))), entry["mean_c"], entry["deviation_c"])

    def _in_raw_units(self) -> dict[str, list[float]]:
        """Return the mean and the standard deviation of each feature or channel."""
        scale = self.scale
        low_c = np.ldexp(scale.low_c.astype(np.float64), -scale.first_c)
        mean_c = np.ldexp(low_c + np.ldexp(self.mean_c[:, 0], scale.second_c), scale.first_c)
        std_c = np.where(scale.constant_c, 1, np.ldexp(self.deviation_c[:, 0], scale.first_c + scale.second_c))
        return {"mean": mean_c.tolist(), "std": std_c.tolist()}

    def __call__(self, array: np.ndarray, name: str = "a batch") -> Tensor:
        """Return samples (n, c, ...) as standardized float32."""
        result = np.empty(array.shape, np.float32)
        if array.dtype == np.uint8 and array.ndim == 4 and np.isfinite(self._table).all():
            size = max(1, _LOOKED_UP // math.prod(array.shape[2:]))
            for start, (channel, table) in product(range(0, len(array), size), enumerate(self._table)):
                part = slice(start, start + size), channel
                table.take(array[part], out=result[part], mode="clip")
            return torch.from_numpy(result)
        with np.errstate(over="ignore", divide="ignore"):
            for block, offset_ncp in self.scale.blocks(array, _LOOKED_UP):
                result[block] = ((offset_ncp - self.mean_c) / self.deviation_c).reshape(result[block].shape)
        _check_finite(
            name,
            result,
            "lies too far from the training samples for float32",
            "remove such samples, or take the logarithm of that feature",
        )
        return torch.from_numpy(result)

    @cached_property
    def _table(self) -> np.ndarray:
        """The result (c, 256) for each value of a byte."""
        with np.errstate(over="ignore", divide="ignore"):
            return ((self.scale.offsets(_BYTES)[0] - self.mean_c) / self.deviation_c).astype(np.float32)


def check_float32(train: np.ndarray, test: np.ndarray, names: tuple[str, str]) -> None:
    """Check that float32 keeps the values distinct, without converting the whole arrays.

    Raises:
        SpecError: a value is not finite in float32, or the rounding is more than a thousandth of what its feature
            or channel spans.
    """
    _check_values(train, test, names)
    lows, highs = zip(*(_extremes(array) for array in (train, test) if len(array)), strict=True)
    low_c, high_c = np.minimum.reduce(lows), np.maximum.reduce(highs)
    for name, array in zip(names, (train, test), strict=True):
        for block in () if np.can_cast(array.dtype, np.float32) else _blocks(array):
            with np.errstate(over="ignore", under="ignore"):
                error_ncp = np.abs(_wide(_ncp(array[block])) - _ncp(array[block]).astype(np.float32))
            _check_rounding(name, error_ncp.max((0, 2), initial=0), _wide(low_c), _wide(high_c))


def _check_values(train: np.ndarray, test: np.ndarray, names: tuple[str, str]) -> None:
    if len(train) > 1 and all((train[block] == train[0]).all() for block in _blocks(train, _LOOKED_UP)):
        log.warning("%s: every feature has one value in all samples: there is nothing to learn from", names[0])
    for name, array in zip(names, (train, test), strict=True):
        _check_finite(name, array, "is not finite", "remove or replace such values")


def rounds(values: np.ndarray) -> bool:
    """Tell if float32 rounds values of one quantity by more than a thousandth of what they span."""
    with np.errstate(over="ignore", under="ignore", invalid="ignore"):
        wide = _wide(values)
        error = np.abs(wide - values.astype(np.float32)).max(initial=0)
        return not error <= _EXACT * (wide.max() - wide.min()) and wide.max() > wide.min()


@dataclass(frozen=True)
class _Scale:
    """Offsets from each feature's least value, in units of a power of two: exact, and neither large nor small.

    Attributes:
        low_c: (c,) the least value, in the type of the arrays.
        first_c, second_c: (c,) exponents by which the values and then their offsets are made at most 1.
        constant_c: (c,) features with one value over the training set.
    """

    low_c: np.ndarray
    first_c: np.ndarray
    second_c: np.ndarray
    constant_c: np.ndarray

    @classmethod
    def of(cls, low_c: np.ndarray, high_c: np.ndarray, wide: bool) -> _Scale:
        first_c = np.zeros(len(low_c), np.int64)
        if wide:
            first_c = np.frexp(np.maximum(np.abs(_wide(low_c)), np.abs(_wide(high_c))))[1]
        start = cls(low_c, first_c, np.zeros_like(first_c), low_c == high_c)
        second_c = np.frexp(start.offsets(high_c[None, :, None])[0, :, 0])[1]
        return cls(low_c, first_c, second_c, low_c == high_c)

    def offsets(self, values_ncp: np.ndarray) -> np.ndarray:
        """(n, c, p) float64, the distance from the least value."""
        low_c = self.low_c[:, None]
        if values_ncp.dtype.kind in "iu" and low_c.dtype.kind in "iu":
            offset_ncp = _integer_offsets(values_ncp, low_c)
        else:
            offset_ncp = _shifted(_wide(values_ncp), -self.first_c) - _shifted(_wide(low_c), -self.first_c)
        return _shifted(offset_ncp, -self.second_c)

    def blocks(self, array: np.ndarray, values: int = _BLOCK) -> Iterator[tuple[slice, np.ndarray]]:
        for block in _blocks(array, values):
            yield block, self.offsets(_ncp(array[block]))

    def moments(self, count: int, total_c: np.ndarray, squares_c: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Mean and deviation of the offsets, (c, 1). Both ends of the range occur: squares cancel nothing."""
        mean_c = total_c / count
        deviation_c = np.sqrt(np.maximum(squares_c / count - np.square(mean_c), 0))
        with np.errstate(over="ignore", under="ignore"):
            one_c = np.ldexp(np.ones(len(mean_c)), -(self.first_c + self.second_c))
        deviation_c = np.where(self.constant_c, one_c, deviation_c)
        return np.where(self.constant_c, 0, mean_c)[:, None], deviation_c[:, None]


def _integer_offsets(values_ncp: np.ndarray, low_c: np.ndarray) -> np.ndarray:
    """Distances of integers, exact up to 2^53 even where the integers are larger."""
    if values_ncp.dtype.itemsize < 8 and low_c.dtype.itemsize < 8:
        return values_ncp.astype(np.float64) - low_c
    # Modulo 2^64 the difference of two integers has the right bits, whatever their types and signs.
    unsigned, low = values_ncp.astype(np.uint64), low_c.astype(np.uint64)
    above = np.greater_equal(values_ncp, low_c)
    return np.where(above, (unsigned - low).astype(np.float64), -(low - unsigned).astype(np.float64))


def _shifted(values: np.ndarray, exponents_c: np.ndarray) -> np.ndarray:
    """Values (..., c, p) times 2^exponents."""
    if np.abs(exponents_c).max(initial=0) > 1000:  # the factor itself would overflow; otherwise it is exact, and faster
        return np.ldexp(values, exponents_c[:, None])
    return values * np.ldexp(1.0, exponents_c[:, None]) if exponents_c.any() else values


def _is_wide_float(array: np.ndarray) -> bool:
    return array.dtype.kind == "f" and array.dtype.itemsize > 4


def _wide(array: np.ndarray) -> np.ndarray:
    """In float64, or the array's own type where it is wider."""
    return array.astype(np.promote_types(array.dtype.newbyteorder("="), np.float64), copy=False)


def _ncp(array: np.ndarray) -> np.ndarray:
    return np.ascontiguousarray(array).reshape(*array.shape[:2], -1)


def _blocks(array: np.ndarray, values: int = _BLOCK) -> Iterator[slice]:
    size = max(1, values // max(1, array[:1].size))
    progress = Progress("computing statistics", len(array))
    for start in range(0, len(array), size):
        yield slice(start, start + size)
        progress.advance(min(size, len(array) - start))


def _extremes(array: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Least and greatest value of each feature, (c,), in the array's own type."""
    axes = (0, *range(2, array[:1].ndim))
    parts = (array[block] for block in _blocks(array, _LOOKED_UP if array[:1].ndim == 2 else _BLOCK))
    parts = (np.asfortranarray(part) if part.ndim == 2 else part for part in parts)  # NumPy is slow on short rows
    lows, highs = zip(*((part.min(axes), part.max(axes)) for part in parts), strict=True)
    return np.min(lows, 0), np.max(highs, 0)


def _check_finite(name: str, array: np.ndarray, what: str, remedy: str) -> None:
    if array.dtype.kind != "f":
        return
    bad = np.zeros(len(array), bool)
    for block in _blocks(array):
        if not (finite := np.isfinite(array[block])).all():
            bad[block] = ~finite.all(tuple(range(1, array.ndim)))
    if bad.any():
        sample = int(np.flatnonzero(bad)[0])
        first = np.argwhere(~np.isfinite(array[sample]))[0].tolist()
        raise SpecError(
            f"{name} {what}: {int(bad.sum())} of {len(array)} samples, the first is sample "
            f"{sample} at {first} ({array[(sample, *first)]})",
            remedy,
            key="dataset",
        )


def _check_rounding(name: str, error_c: np.ndarray, low_c: np.ndarray, high_c: np.ndarray) -> None:
    with np.errstate(over="ignore"):
        wrong = (high_c > low_c) & ~(error_c <= _EXACT * (high_c - low_c)) | ~np.isfinite(error_c)
    if wrong.any():
        feature = int(np.flatnonzero(wrong)[0])
        raise SpecError(
            f"float32 cannot tell the values of feature {feature} of {name} apart: they span "
            f"{low_c[feature]:.17g} to {high_c[feature]:.17g}",
            "write standardise: true, or subtract an offset and scale them yourself",
            key="dataset",
        )
