"""The check that torch Datasets agree on the number of each class. An ImageFolder numbers the folders that it has.

A wrapper or a `target_transform` may renumber the classes, so only numbers that reach a batch unchanged are compared.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
from torch import Tensor
from torch.utils.data import ConcatDataset

from kuiper.data.source import probe_indices
from kuiper.data.torch_source import TorchSource
from kuiper.errors import SpecError

log = logging.getLogger(__name__)

Numbering = dict[str, int]
"""The number of each class, by name."""
_PROBES, _MOST_PROBES = 16, 1000  # samples that are read per wrapped Dataset, and per wrapper
_REMEDY = "give all sets the same class folders, or map their labels with a target_transform"


def check_sources(sources: Sequence[TorchSource]) -> None:
    """Raise SpecError if the Datasets within some sources number a class differently."""
    declared = [_declared(each) for source in sources for each in _numbered(source.dataset, set())]
    if any(each != declared[0] for each in declared):
        require_same("dataset", [(f"in {name}", each) for one in sources for name, each in numberings(one).items()])


def require_same(key: str, places: Sequence[tuple[str, Numbering]]) -> None:
    """Raise SpecError if a class has two numbers. Warn if a number has two names, which may be one class."""
    first: dict[str, tuple[int, str]] = {}
    names: dict[int, str] = {}
    renamed = ""
    for place, numbering in places:
        for name, number in numbering.items():
            if name not in first and number in names:
                renamed = f"class {number} is {names[number]!r} {first[names[number]][1]} and {name!r} {place}"
            earlier, other = first.setdefault(name, (number, place))
            if earlier != number:
                raise SpecError(f"class {name!r} is number {earlier} {other} and {number} {place}", _REMEDY, key=key)
        names = {number: name for name, number in numbering.items()} | names
    if renamed:
        log.warning("%s: %s; unless they are one class, %s", key, renamed, _REMEDY)


def numberings(source: TorchSource) -> dict[str, Numbering]:
    """Return the class numbers that each Dataset within a source passes on unchanged, by a name for that Dataset."""
    found: list[Numbering] = []
    start = 0
    for part in _parts(source.dataset):
        if inner := list(_numbered(part, set())):
            sizes = [max(1, len(each)) for each in inner]
            indices = probe_indices(len(part), min(_MOST_PROBES, _PROBES * sum(sizes) // min(sizes)))
            if source.labels is not None:
                firsts = np.unique(source.labels[start : start + len(part)].numpy(), return_index=True)[1]
                indices = np.union1d(indices, firsts)
            found += _observed(source, start + indices, inner)
        start += len(part)
    whole = f"the {source.name} set"
    return {f"part {at} of {whole}" if len(found) > 1 else whole: each for at, each in enumerate(found)}


def _observed(source: TorchSource, indices: np.ndarray, inner: list[Any]) -> list[Numbering]:
    """Read samples, and compare the label of each with the one that the innermost Dataset lists."""
    names = [{number: name for name, number in _declared(each).items()} for each in inner]
    found: list[Numbering] = [{} for _ in inner]
    with _recording(inner) as reads:
        for index in indices:
            reads.clear()
            label = source.through_dataset(index[None])[1]
            for at, listed in reads[:1] if isinstance(label, Tensor) and label.numel() == 1 else ():
                if (number := label.item()) in names[at] and np.array_equal(listed, number):
                    found[at][names[at][int(number)]] = int(number)
    return found


@contextmanager
def _recording(datasets: list[Any]) -> Iterator[list[tuple[int, Any]]]:
    """Yield a list that gets the position of a Dataset and its own label, whenever one of its samples is read."""
    reads: list[tuple[int, Any]] = []
    kinds: list[Any] = list(map(type, datasets))

    def recorded(dataset: Any, index: Any) -> Any:
        at = next(at for at, each in enumerate(datasets) if each is dataset)
        sample = kinds[at].__getitem__(dataset, index)
        if len(targets := getattr(dataset, "targets", ())) == len(dataset):
            reads.append((at, targets[index]))
        elif isinstance(sample, tuple) and not getattr(dataset, "target_transform", None):
            reads.append((at, sample[-1]))
        return sample

    try:
        for dataset, kind in zip(datasets, kinds, strict=True):
            dataset.__class__ = type(kind.__name__, (kind,), {"__getitem__": recorded})
        yield reads
    finally:
        for dataset, kind in zip(datasets, kinds, strict=True):
            dataset.__class__ = kind


def _parts(dataset: Any) -> list[Any]:
    return [part for each in dataset.datasets for part in _parts(each)] if type(dataset) is ConcatDataset else [dataset]


def _numbered(value: Any, seen: set[int]) -> Iterator[Any]:
    """Yield the Datasets that name their classes, at any depth of attributes, lists and dicts."""
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else ()
    if _is_dataset(value) and id(value) not in seen:
        seen.add(id(value))
        yield from [value] if _declared(value) else ()
        items = list(vars(value).values())
    elif not _is_dataset(next(iter(items), None)):  # a list of samples can be long
        return
    for item in items:
        yield from _numbered(item, seen)


def _is_dataset(value: Any) -> bool:
    is_map_style = all(hasattr(type(value), name) for name in ("__getitem__", "__len__"))
    return is_map_style and hasattr(value, "__dict__") and not isinstance(value, Tensor | Mapping)


def _declared(dataset: Any) -> Numbering:
    numbers, names = getattr(dataset, "class_to_idx", None), getattr(dataset, "classes", None)
    if isinstance(numbers, dict):
        return {str(name): number for name, number in numbers.items() if isinstance(number, int)}
    is_named = isinstance(names, list | tuple) and all(isinstance(name, str) for name in names)
    return {name: number for number, name in enumerate(names or ())} if is_named else {}
