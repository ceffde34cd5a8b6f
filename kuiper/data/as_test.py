"""Read the training samples of the user's Dataset with the transforms of the test set, for those that are held out."""

import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import zip_longest
from typing import Any

import numpy as np
from torch.utils import data as torch_data
from torch.utils._pytree import tree_leaves

from kuiper.boundary.seeding import global_states, seeded
from kuiper.data.dataset import Dataset
from kuiper.data.source import digest_of, probe_indices
from kuiper.data.torch_source import TorchSource
from kuiper.errors import SpecError

_Chain = tuple[Any, ...]
"""The Datasets with transforms through which a sample passes, from the innermost to the outermost."""


def with_test_transforms(data: Dataset, key: str) -> Dataset:
    """Return the dataset with a `train_as_test` that has the transforms and the collate function of the test set.

    Args:
        key: the spec key that holds out samples.

    Raises:
        SpecError: two reads of such a sample differ.
    """
    train, test = data.train, data.test
    if not (isinstance(train, TorchSource) and isinstance(test, TorchSource)):
        return data
    before, draws = _read(train, 0)
    is_random = draws or before != _read(train, 1)[0]
    source = _with_transforms_of(test, train, is_random)
    after = _read(source, 0)[0]
    if after != _read(source, 1)[0]:
        raise SpecError(
            "holds out training samples, and two reads of one differ, so its score would depend on random transforms",
            "keep those in the attribute `transform` of the training Dataset, and return a test set whose `transform` "
            f"is not random; or return the samples to score as Datasets of their own, and leave out `{key}`",
            key=key,
        )
    if not is_random and after == before and test.collate == train.collate:
        return data
    source.labels = train.labels
    source.choose_reading()
    if own := train._own_dataset:
        source.lend_dataset(own.is_per_client)
    return replace(data, _train_as_test=source)


def _with_transforms_of(test: TorchSource, train: TorchSource, is_random: bool) -> TorchSource:
    """Return the training samples with the test set's transforms, or with their own if those are not known to fit."""
    sources: list[TorchSource] = []
    weakref.finalize(train, sources.clear)  # The `__del__` of a copy may close a file that the original reads.
    with suppress(SpecError, TypeError, RecursionError):  # A transform fails or has no place, or Datasets form a cycle.
        for chains in _candidates(list(_chains(train.dataset)), list(_chains(test.dataset)), is_random):
            sources.append(TorchSource(_copy(train.dataset), test.collate, train.name))
            for chain, model in zip(_chains(sources[-1].dataset), chains, strict=True):
                _take_transforms(chain, model)
        if len({_read(source, 0, count=2)[0] for source in sources}) == 1:
            return sources[0]
    return TorchSource(train.dataset, test.collate, train.name)


def _candidates(train: list[_Chain], test: list[_Chain], is_random: bool) -> list[list[_Chain]]:
    """Return the ways of giving each part of the training set the transforms of a part of the test set."""
    if not is_random and list(map(_types, train)) != list(map(_types, test)):
        return []  # Fixed transforms may be those of a client's domain, or of another format than the test set's.
    if len(train) == len(test):
        return [test]
    return [[chain] * len(train) for chain in {tuple(map(id, each)): each for each in test}.values()]


def _take_transforms(chain: _Chain, model: _Chain) -> None:
    """Give the Datasets of a chain the transforms of another. Surplus ones do nothing afterwards."""
    if _types(chain) != _types(model):
        chain, model = (tuple(filter(_applied, one)) for one in (chain, model))
    for own, other in zip_longest(chain, model):
        if type(own) is type(other):
            vars(own).update({name: vars(other).get(name) for name in _transforms(own) | _transforms(other)})
            continue
        names, steps = list(_applied(own)), list(_applied(other).values())
        if len(steps) > len(names):
            raise TypeError("the training set has no attribute for a transform of the test set")
        vars(own).update(zip_longest(names, steps, fillvalue=_unchanged))


def _unchanged(sample: Any) -> Any:
    return sample


def _transforms(dataset: Any) -> dict[str, Callable[..., Any] | None]:
    """Return the transforms of a Dataset's inputs, by attribute."""
    found = {}
    for name, value in getattr(dataset, "__dict__", {}).items():
        is_usual = name in ("transform", "transforms") and (value is None or callable(value))
        is_known = type(value).__module__.startswith("torchvision.transforms") and callable(value)
        if (is_usual or is_known) and name != "target_transform":
            found[name] = value
    return found


def _applied(dataset: Any) -> dict[str, Callable[..., Any]]:
    """Return the transforms that are set. torchvision's Datasets repeat `transform` within `transforms`."""
    found = {name: each for name, each in _transforms(dataset).items() if each is not None}
    if "transform" in found and getattr(found.get("transforms"), "transform", None) is found["transform"]:
        del found["transforms"]
    return found


def _types(chain: _Chain) -> list[type]:
    return list(map(type, chain))


def _inner(dataset: Any) -> dict[str, Any]:
    """Return the Datasets that a wrapper reads, by attribute."""
    attributes = getattr(dataset, "__dict__", {})
    return {
        name: each for name, each in attributes.items() if name == "dataset" or isinstance(each, torch_data.Dataset)
    }


def _chains(dataset: Any, outer: _Chain = ()) -> Iterator[_Chain]:
    chain = (dataset, *outer) if _transforms(dataset) else outer
    parts = dataset.datasets if isinstance(dataset, torch_data.ConcatDataset) else _inner(dataset).values()
    if not parts:
        yield chain
    for part in parts:
        yield from _chains(part, chain)


def _copy(dataset: Any) -> Any:
    """Copy a Dataset and those within it, without their samples. `copy.copy` fails on wrappers with `__getattr__`."""
    if not any(_chains(dataset)):
        return dataset
    copied = object.__new__(type(dataset))
    vars(copied).update(vars(dataset) | {name: _copy(each) for name, each in _inner(dataset).items()})
    if isinstance(dataset, torch_data.ConcatDataset):
        copied.datasets = list(map(_copy, dataset.datasets))
    return copied


def _read(source: TorchSource, key: int, count: int = 32) -> tuple[str, bool]:
    """Return a digest of some samples, and True if reading them has drawn from a global generator."""
    with seeded(key):
        before = global_states()
        leaves = tree_leaves([source._sample(index) for index in probe_indices(len(source), count).tolist()])
        arrays = (np.asarray(each) if hasattr(each, "__array_interface__") else each for each in leaves)
        return digest_of(*arrays), global_states() != before
