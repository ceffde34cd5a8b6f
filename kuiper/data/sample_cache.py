"""Samples that the user declares free of randomness, which are read once and kept in memory."""

import copy
import logging
import sys
from collections.abc import Callable, MutableMapping
from numbers import Number
from pathlib import PurePath
from typing import Any

import numpy as np
from torch import Tensor

from kuiper.boundary.seeding import global_states, seeded
from kuiper.data.progress import Progress
from kuiper.data.source import digest_of, probe_indices
from kuiper.errors import SpecError

log = logging.getLogger(__name__)

LIMIT = 2 << 30
"""Bytes of all cached samples of a process."""
_OVERHEAD = 500  # bytes of a tensor or an array besides its values
_COMPARED = 256  # samples at least, if reading draws random numbers: a transform may change only a few


class CacheBudget:
    """The bytes of `LIMIT` that are left. The clients of a process share one budget."""

    def __init__(self) -> None:
        self.left, self.has_warned = LIMIT, False


def require_fixed(read: Callable[[int], Any], indices: np.ndarray, name: str) -> None:
    """Raise SpecError if two readings of these samples, with different seeds, differ."""
    with seeded(0):
        before = global_states()
        first = [_digest(read(index)) for index in indices.tolist()]
        repeats = 1 if global_states() == before else -(-_COMPARED // len(indices))
        for index, digest in list(zip(indices.tolist(), first, strict=True)) * repeats:
            if _digest(read(index)) != digest:
                raise _is_random(name, index)


def read_all(read: Callable[[int], Any], count: int, name: str, budget: CacheBudget) -> list[Any] | None:
    """Return copies of all samples, or None with a warning if they exceed the budget.

    Raises:
        SpecError: reading draws random numbers, and a second pass gives other values.
    """
    samples, size, progress = [], 0, Progress(f"caching the {name} set", count)
    with seeded(1):
        before, probes = global_states(), probe_indices(count).tolist()
        expected = sum(_bytes(read(index)) for index in probes) * count // len(probes)
        for index in range(count):
            samples.append(copy_of(read(index)))
            size += _bytes(samples[-1])
            if max(size, expected) > budget.left:
                if not budget.has_warned:
                    log.warning(
                        "dataset: the %s set is not cached, because its %.1f GiB exceed what is left of a process's "
                        "%g GiB; remove it from `cache`, and set `loader_workers` if reading is slow",
                        name, max(size, expected) / 2**30, LIMIT / 2**30,
                    )  # fmt: skip
                budget.has_warned = True
                return None
            progress.advance(1)
        # A draw alone proves nothing: some libraries draw even for a transform with probability 1.
        for index in range(count if global_states() != before else 0):
            if _digest(read(index)) != _digest(samples[index]):
                raise _is_random(name, index)
    budget.left -= size
    return samples


def copy_of(sample: Any) -> Any:
    """Copy a sample. A tensor that is a view does not keep the rest of its storage."""
    return _mapped(sample, lambda value: value.clone() if isinstance(value, Tensor) else copy.deepcopy(value))


def _mapped(value: Any, change: Callable[[Any], Any]) -> Any:
    """Apply a function to each tensor, array, image, number and text of a sample."""
    if isinstance(value, tuple | list):
        return getattr(type(value), "_make", type(value))(_mapped(each, change) for each in value)
    if isinstance(value, MutableMapping):
        result = copy.copy(value)
        for key, each in value.items():
            result[key] = _mapped(each, change)
        return result
    if isinstance(value, Tensor | Number | str | bytes | PurePath | None) or hasattr(value, "__array_interface__"):
        return change(value)
    raise SpecError(
        f"`cache` cannot copy and compare a sample that contains a {type(value).__name__}",
        "return tensors, arrays, numbers and texts in tuples, lists or dicts, or leave out `cache`",
        key="dataset",
    )


def _leaves(sample: Any) -> list[Any]:
    found: list[Any] = []
    _mapped(sample, found.append)
    return [np.asarray(leaf) if hasattr(leaf, "__array_interface__") else leaf for leaf in found]


def _digest(sample: Any) -> str:
    return digest_of(*(leaf if isinstance(leaf, Tensor | np.ndarray) else repr(leaf) for leaf in _leaves(sample)))


def _bytes(sample: Any) -> int:
    return sum(leaf.nbytes + _OVERHEAD if hasattr(leaf, "nbytes") else sys.getsizeof(leaf) for leaf in _leaves(sample))


def _is_random(name: str, index: int) -> SpecError:
    return SpecError(
        f"`cache` lists {name}, but reading its sample {index} twice gives different values",
        f"remove {name} from `cache`, or remove its random transforms",
        key="dataset",
    )
