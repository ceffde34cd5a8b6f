"""Build a `Dataset` from the torch Datasets or DataLoaders that a user's function returns."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils import data as torch_data

from kuiper._base.signatures import signature
from kuiper.data.class_numbers import check_sources
from kuiper.data.collate import Collator, Keys
from kuiper.data.dataset import Dataset
from kuiper.data.groups import with_groups
from kuiper.data.owners import Owners, by_ids
from kuiper.data.progress import Progress
from kuiper.data.sample_cache import CacheBudget
from kuiper.data.source import are_classes, tensors_in
from kuiper.data.torch_source import TorchSource, per_sample
from kuiper.errors import SpecError

_RETURN = (
    "return (train, test), two map-style torch Datasets; (train, test, {client: indices}); or a kuiper.data.Dataset"
)
_SCANNED_AT_ONCE = 64
_MOST_ITEMS = 3
"""A list of up to so many tuples may be one sample."""


def as_dataset(result: Any, **defaults: Any) -> Dataset:
    """Convert the result of a dataset function.

    Args:
        result: a Dataset, (train, test), (train, test, groups), or a dict of `from_torch`'s arguments.
        defaults: arguments of `from_torch` for a result that does not give them.

    Raises:
        SpecError: the result is none of these.
    """
    if isinstance(result, Dataset):
        return result
    if isinstance(result, tuple | list) and len(result) == 2:
        return from_torch(*result, **defaults)
    if isinstance(result, tuple | list) and len(result) == 3:
        return from_torch(*result[:2], **defaults, _with_clients=partial(with_groups, groups=result[2]))
    if not isinstance(result, Mapping):
        length = f" of {len(result)} items" if isinstance(result, tuple | list) else ""
        raise SpecError(f"the function returns {type(result).__name__}{length}", _RETURN, key="dataset")
    known = [name for name in signature(from_torch).parameters if not name.startswith("_")]
    if not {"train", "test"} <= set(result) <= set(known):
        raise SpecError(
            f"the function returns a dict with the keys {list(result)}",
            f"give train and test, and optionally {', '.join(known[2:])}",
            key="dataset",
        )
    return from_torch(**{**defaults, **result})


def as_own_dataset(result: Any, lone: str, **defaults: Any) -> Dataset:
    """Convert a result that may be one set alone. Both `train` and `test` of the Dataset are then that set.

    Args:
        lone: "train" for a client, whose test set is optional; "test" for the server, whose training set is not read.
    """
    if isinstance(result, Dataset):
        return (
            result
            if lone == "train"
            else Dataset.from_sources(
                result.test,
                result.test,
                result.classes,
                result.validation,
                tokens=result.vocabulary,
                names=result.names,
            )
        )
    if isinstance(result, tuple | list) and len(result) == 2:
        result = dict(zip(("train", "test"), result, strict=True))
    sets = dict(result) if isinstance(result, Mapping) else {lone: result}
    if lone == "test" or sets.get("test") is None:
        sets |= {"train": sets.get(lone), "test": sets.get(lone), "train_clients": None, "test_clients": None}
        if isinstance(sets.get("cache"), list | tuple):  # the other name would now declare this set
            sets["cache"] = [name for name in sets["cache"] if name != ("test" if lone == "train" else "train")]
    return as_dataset(sets, **defaults)


def no_test_set() -> None:
    """Stand in for `dataset` in a job that has only `client_dataset`."""


def from_torch(
    train: Any,
    test: Any,
    *,
    validation: Any = None,
    collate_fn: Callable[[list[Any]], Any] | None = None,
    inputs: Keys = None,
    target: Keys = None,
    pad_value: float = 0,
    classes: int | None = None,
    tokens: int | None = None,
    train_clients: Any = None,
    test_clients: Any = None,
    cache: Sequence[str] = (),
    _whole: bool = False,
    _pads_left: bool = False,
    _own_samples: bool = False,
    _budget: CacheBudget | None = None,
    _with_clients: Callable[[Dataset, Mapping[str, Owners]], Dataset] = by_ids,
) -> Dataset:
    """Wrap map-style torch Datasets. Their samples are read when a batch needs them.

    Args:
        train, test, validation: each a Dataset, a DataLoader, or a list with one Dataset per client.
        collate_fn, inputs, target, pad_value: see `Collator`.
        classes: number of classes or outputs; None infers it from the targets.
        tokens: vocabulary size of inputs that are token ids; None infers it.
        train_clients, test_clients: the client id of each sample; None uses a `client_ids` attribute, if any.
        cache: names of the sets that are free of randomness. They are read once; see `kuiper.data.sample_cache`.

    Raises:
        SpecError: a set is empty or not map-style, a sample cannot be read or collated, or a cached set is random.
    """
    sets = {"train": train, "test": test} | ({} if validation is None else {"validation": validation})
    if not isinstance(cache, list | tuple | set) or any(name not in list(sets) for name in cache):
        raise SpecError(f"`cache` is {cache!r}", f"give a list of names among {list(sets)}", key="dataset")
    sources, owners = dict[str, TorchSource](), dict[str, Owners]()
    clients = {"train": train_clients, "test": test_clients}
    for name, given in sets.items():
        is_train = given is train
        dataset, own_collate, ids = _unwrap(given, "train" if is_train else name, collate_fn is not None)
        collator = Collator(collate_fn or own_collate, inputs, target, pad_value, _whole, _pads_left)
        source = TorchSource(dataset, collator, name)
        sources[name] = sources.get("train", source) if is_train else source
        ids = ids if clients.get(name) is None else np.asarray(clients[name])
        if ids is not None and ids.shape != (len(dataset),):
            raise SpecError(
                f"{name}_clients has shape {list(ids.shape)} for {len(dataset)} samples",
                "give one client id per sample",
                key="dataset",
            )
        if ids is not None:
            is_list = isinstance(given, list | tuple) and dataset is not given
            owners[name] = Owners(ids, are_positions=is_list and clients.get(name) is None)
    cached, budget = {sources[name] for name in cache}, _budget or CacheBudget()
    for source in reversed(dict.fromkeys(sources.values())):  # test samples are read most often, so they come first
        source.choose_reading(budget if source in cached else None)
        if _own_samples:
            given = sets[source.name]
            source.lend_dataset(is_per_client=isinstance(given, list | tuple) and source.dataset is not given)
    counts = [_index(source, classes is None, tokens is None) for source in dict.fromkeys(sources.values())]
    found_classes, found_tokens = map(max, zip(*counts, strict=True))
    check_sources(list(dict.fromkeys(sources.values())))
    names = _class_names(sources["train"].dataset)
    classes = classes or max(found_classes, 1)
    data = Dataset.from_sources(
        **sources,
        classes=classes,
        tokens=found_tokens if tokens is None else tokens,
        names=names if len(names) == classes else (),
        train_weights=_weights(train),
    )
    return _with_clients(data, owners)


def _unwrap(given: Any, name: str, is_collated: bool = False) -> tuple[Any, Any, np.ndarray | None]:
    """Return the Dataset, its collate function (None for the default), and its client ids (None without any)."""
    if _is_list_of_sets(given) or (not is_collated and _has_pairs_per_client(given)):
        parts, collates, _ = zip(*(_unwrap(part, f"{name}[{i}]") for i, part in enumerate(given)), strict=True)
        return torch_data.ConcatDataset(parts), collates[0], np.repeat(np.arange(len(parts)), list(map(len, parts)))
    collate = None
    if isinstance(given, torch_data.DataLoader):
        collate = None if given.collate_fn is torch_data.default_collate else given.collate_fn
        given = _sampled(given, name)
    map_style = hasattr(given, "__len__") and hasattr(given, "__getitem__")
    if not map_style or isinstance(given, torch_data.IterableDataset | Tensor | np.ndarray | str | Mapping):
        raise SpecError(f"the {name} set is a {type(given).__name__}, not a map-style Dataset", _RETURN, key="dataset")
    if not len(given):
        raise SpecError(f"the {name} set is empty", "give it at least one sample", key="dataset")
    return given, collate, per_sample(given, lambda dataset: getattr(dataset, "client_ids", None))


def _sampled(loader: torch_data.DataLoader[Any], name: str) -> Any:
    """Return the samples that a DataLoader draws from. Ignoring its sampler could mix training and test samples."""
    sampler = _sampler(loader)
    if isinstance(sampler, torch_data.SubsetRandomSampler):
        return torch_data.Subset(loader.dataset, [int(index) for index in sampler.indices])
    plain = isinstance(sampler, torch_data.RandomSampler | torch_data.SequentialSampler)
    weighted = isinstance(sampler, torch_data.WeightedRandomSampler) and name.startswith("train")
    if plain or weighted or isinstance(loader.dataset, torch_data.IterableDataset):
        return loader.dataset
    raise SpecError(
        f"the {name} DataLoader samples with {type(sampler).__name__}, but each node draws its own batches",
        "remove the sampler and set a batch_size; select samples with torch.utils.data.Subset",
        key="dataset",
    )


def loader_batch_size(given: Any) -> int:
    """Return the batch size of the training DataLoader that a function has returned; 1 if it has not chosen one."""
    while isinstance(given, list | tuple | Mapping) and given:
        given = given.get("train") if isinstance(given, Mapping) else given[0]
    return getattr(given.batch_sampler, "batch_size", 1) if isinstance(given, torch_data.DataLoader) else 1


def _sampler(loader: torch_data.DataLoader[Any]) -> Any:
    return getattr(loader.batch_sampler, "sampler", loader.batch_sampler)


def _is_list_of_sets(given: Any) -> bool:
    first = given[0] if isinstance(given, list | tuple) and given else None
    return isinstance(first, torch_data.Dataset | torch_data.DataLoader)


def _has_pairs_per_client(given: Any) -> bool:
    """Return True for lists of (x, y). With a `collate_fn`, each may be one sample, such as a tagged sentence."""
    first = given[0] if isinstance(given, list | tuple) and given else None
    has_pairs = isinstance(first, list) and bool(first) and all(isinstance(each, tuple) for each in first)
    return has_pairs and max(map(len, given)) > _MOST_ITEMS


def _weights(given: Any) -> np.ndarray | None:
    """Return the weights (N,) of a WeightedRandomSampler, scaled to mean 1; NaN for the parts of a list without one."""
    if _is_list_of_sets(given):
        parts = [(_weights(part), len(_unwrap(part, "train")[0])) for part in given]
        joined = np.concatenate([np.full(size, np.nan) if part is None else part for part, size in parts])
        return None if np.isnan(joined).all() else joined
    sampler = _sampler(given) if isinstance(given, torch_data.DataLoader) else None
    if not isinstance(sampler, torch_data.WeightedRandomSampler):
        return None
    weights, size = sampler.weights.cpu().numpy(), len(given.dataset)
    if not sampler.replacement:
        raise SpecError(
            "the WeightedRandomSampler has replacement=False, and nodes draw with replacement",
            "use replacement=True, or select samples with torch.utils.data.Subset",
            key="dataset",
        )
    if len(weights) != size or not (np.isfinite(weights).all() and weights.min() >= 0 and weights.any()):
        raise SpecError(
            f"the WeightedRandomSampler has {len(weights)} weights from {weights.min():g} to "
            f"{weights.max():g}, for {size} samples",
            "give one finite weight per sample, not per class; none may be negative, and one must be positive",
            key="dataset",
        )
    return weights / weights.mean()


def _index(source: TorchSource, count_classes: bool, count_tokens: bool) -> tuple[int, int]:
    """Set the labels of a source and return its numbers of classes and tokens. Reads all samples only if needed."""
    x, y = source.take(np.arange(min(2, len(source))))
    first = tensors_in(y)[0]
    integers = isinstance(y, Tensor) and y.dtype == torch.int64
    classes, tokens = 0 if integers or first.ndim < 2 else first.shape[1], 0
    count_tokens &= isinstance(x, Tensor) and x.dtype == torch.int64 and x.ndim == 2
    read_labels = are_classes(y) and len(y) == min(2, len(source)) and not source.use_listed_labels()
    if source.labels is not None:
        classes, count_classes = int(source.labels.max()) + 1, False
    if not (read_labels or count_tokens or (count_classes and integers)):
        return classes, tokens
    # A user's collate function may reorder its batch, so it gets one sample at a time.
    step = 1 if read_labels and getattr(source.collate, "collate_fn", None) else _SCANNED_AT_ONCE
    labels: list[int] = []
    progress = Progress(f"reading the {source.name} labels", len(source))
    for x, y in source.batches(step):
        if integers:
            classes = max(classes, int(y.max()) + 1)
        if count_tokens:
            tokens = max(tokens, int(x.max()) + 1)
        if read_labels:
            labels += y.flatten().tolist()
        progress.advance(min(step, len(source) - progress.done))
    if len(labels) == len(source):
        source.labels = torch.tensor(labels)
    return classes, tokens


def _class_names(dataset: Any) -> tuple[str, ...]:
    """Return torchvision's `classes`, also of the parts of a ConcatDataset if they all agree."""
    if type(dataset) is torch_data.Subset:
        return _class_names(dataset.dataset)
    if type(dataset) is torch_data.ConcatDataset:
        names = set(map(_class_names, dataset.datasets))
        return names.pop() if len(names) == 1 else ()
    numbers = getattr(dataset, "class_to_idx", None)
    if not isinstance(numbers, dict) or getattr(dataset, "target_transform", None):
        return ()
    return tuple(str(name) for name in sorted(numbers, key=numbers.__getitem__))
