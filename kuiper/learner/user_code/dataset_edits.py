"""Detection of calls that change the user's Dataset. All nodes of a process share it, and no checkpoint holds it."""

import dis
from collections.abc import Hashable, Iterator
from functools import cache, cached_property
from typing import Any, cast

import numpy as np
from torch import Tensor
from torch.utils.data import ConcatDataset, Subset

from kuiper.data.own_dataset import Located, contents, wrapped
from kuiper.errors import JobFailed

_COMPARED_BYTES = 1 << 20
"""Of a larger array, only the call's own samples are compared, up to about this size."""
_WATCHED: list[tuple[Located, dict[tuple[int, str], Any]]] = []


def watch(samples: Located) -> None:
    """Remember the state of the Dataset that a call is about to get."""
    _WATCHED.append((samples, _marks(samples)))


def is_watching() -> bool:
    """Return True if the current call has got the user's Dataset."""
    return bool(_WATCHED)


def forget() -> None:
    """Stop watching the Datasets of an earlier job in this process, which their owner may since have changed."""
    _WATCHED.clear()


def refuse_changes() -> None:
    """Raise JobFailed if a watched Dataset has changed, in this call or in a trial call whose error was ignored."""
    watched = list(_WATCHED)
    _WATCHED.clear()
    for samples, before in watched:
        after, own = _marks(samples), samples.own
        changed = (name for layer, name in before | after if before.get((layer, name)) != after.get((layer, name)))
        own.edited = own.edited or next(changed, "")
        if own.edited:
            raise JobFailed(
                f"a call changes `{own.edited}` of your Dataset, which all clients share and no checkpoint holds",
                "make the change in the function of `dataset`, undo it before the call ends, or change a copy.deepcopy",
                key="own_samples",
            )


def _marks(samples: Located) -> dict[tuple[int, str], Any]:
    layers = _layers(samples.dataset, samples.indices)
    return {(id(each), name): _mark(value, rows) for each, rows in layers for name, value in _watched(each)}


def _watched(dataset: Any) -> list[tuple[str, Any]]:
    """Return the usual contents of a Dataset, and its other arrays unless reading may fill them as a cache."""
    others = {} if _may_store(cast(Hashable, type(dataset))) else getattr(dataset, "__dict__", {})
    return [*contents(dataset), *(pair for pair in others.items() if isinstance(pair[1], Tensor | np.ndarray))]


@cache
def _may_store(kind: type) -> bool:
    """Return True if reading a sample runs a method that assigns an attribute or an item."""
    names = ["__getitem__", "__getitems__"]
    for name in names:  # It grows by the names that these methods use.
        for member in (getattr(base, name, None) for base in kind.__mro__):  # `super()` reaches overridden ones.
            if isinstance(member, property | cached_property) or hasattr(member, "__wrapped__"):
                return True
            if code := getattr(member, "__code__", None):
                if any(each.opname in ("STORE_ATTR", "STORE_SUBSCR") for each in dis.get_instructions(code)):
                    return True
                names += set(code.co_names).difference(names)
    return False


def _layers(dataset: Any, rows: np.ndarray | None) -> Iterator[tuple[Any, np.ndarray | None]]:
    """Iterate over the Datasets from which some samples come, with their indices in each if these are known."""
    yield dataset, rows
    if isinstance(dataset, ConcatDataset) and rows is not None:
        bounds = np.array([0, *dataset.cumulative_sizes])
        parts = np.searchsorted(bounds, rows, "right") - 1
        for part in np.unique(parts).tolist():
            yield from _layers(dataset.datasets[part], rows[parts == part] - bounds[part])
    elif type(dataset) is Subset and rows is not None:
        [inner] = wrapped(dataset)
        yield from _layers(inner, np.asarray(dataset.indices, np.int64)[rows] % len(inner))
    else:
        for inner in wrapped(dataset):
            yield from _layers(inner, None)


def _mark(value: Any, rows: np.ndarray | None) -> Any:
    """Return a value that differs after an attribute has been changed."""
    if isinstance(value, Tensor):
        is_small = value.is_cpu and value.ndim == 1 and not value.is_floating_point()
        if is_small and value.nbytes <= _COMPARED_BYTES:  # Labels may be changed and restored in place.
            return value.numpy().tobytes()
        return id(value), 0 if value.is_inference() else value._version
    if isinstance(value, np.ndarray) and value.dtype != object:
        if value.nbytes > _COMPARED_BYTES:
            rows = np.arange(len(value)) if rows is None or rows.max() >= len(value) else rows
            value = value[rows[:: 1 + len(rows) * value[0].nbytes // _COMPARED_BYTES]]
        return value.tobytes()
    if isinstance(value, list) and value and isinstance(value[0], int | float | np.number):
        return list(value)
    steps = getattr(value, "transforms", None)  # of a Compose
    return id(value), list(map(id, steps)) if isinstance(steps, list) else None
