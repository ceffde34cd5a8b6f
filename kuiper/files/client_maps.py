"""Files that assign samples to clients: client maps, sample listings and counts per class."""

import math
import pickle
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Any, NamedTuple

from kuiper.files.cells import warn_of_similar
from kuiper.files.index_lists import WRITE_LISTS, find_lists, read_index_lists
from kuiper.files.messages import FileError, for_key, warnings_to
from kuiper.files.pickles import is_pickle
from kuiper.files.table import Columns, Table, read_batches
from kuiper.files.text import open_bytes
from kuiper.files.user_paths import in_full

ALIASES = {
    "client_id": ("client", "user_id", "user"),
    "sample_path": ("data_path", "file_path", "image_path", "path", "file_name", "file"),
    "label_name": ("class_name",),
    "label_id": ("class_id",),
    "samples": ("num_samples", "count"),
}
_CLASS = {"label_name": ("label", "class", "category", "label_id")}
INDEX, LABEL = "sample_index", "label_name"
POSSIBLE_INDEX = "id"
"""A column that may or may not hold the positions of samples, such as the index that pandas writes."""
_OPTIONAL = {
    INDEX: ("sample_idx", "image_index", "data_index", "image_id", "sample_id", "example_id", "index", "idx", "row"),
    POSSIBLE_INDEX: ("", "Unnamed: 0", "__index_level_0__", "sample", "position", "data_idx", "img_id", "img_idx"),
    LABEL: ("class_name", "label", "class", "label_id", "class_id", "labels", "target", "targets", "y", "category",
            "category_id", "class_label", "class_index", "class_idx", "label_index", "label_idx", "ground_truth",
            "ground_truth_label", "gt", "gt_label", "true_label", "true_class", "y_true", "gold_label"),
}  # fmt: skip
_FEDSCALE = ("client_id", "sample_path", "label_name", "label_id")
_COUNTS = ("client_id", "label_name", "samples")
LISTING = Columns(_FEDSCALE[:2], _FEDSCALE[2:], ALIASES, layouts=[_FEDSCALE, _FEDSCALE[:3]], fallbacks=_CLASS)


def map_batches(path: Path, with_paths: bool, optional: str = "") -> Iterator[Table]:
    """Yield the column `client_id` of a client map, `sample_path` if asked, and the `optional` one if it is there."""
    names = _FEDSCALE[: 1 + with_paths]
    columns = Columns(names, (), ALIASES, [names], ignore_rest=True, unused=_FEDSCALE[len(names) :])
    try:
        yield from read_batches(path, replace(columns, fallbacks={optional: _OPTIONAL[optional]} if optional else {}))
    except FileError as error:
        error.remedy = f"{error.remedy}; or {WRITE_LISTS}"
        raise


def map_column(path: Path, name: str) -> list[str]:
    """Return the column `INDEX`, `POSSIBLE_INDEX` or `LABEL` of a client map; [] if it has none."""
    with warnings_to(lambda _: None):  # Reading the clients has reported them.
        batches = takewhile(lambda batch: name in batch, map_batches(path, with_paths=False, optional=name))
        return [cell for batch in batches for cell in batch.labels(name, allow_empty=True)]


def possible_index(path: Path) -> list[str]:
    """Return the column `POSSIBLE_INDEX` of a client map, or else the one in the place of the samples' paths."""
    cells = map_column(path, POSSIBLE_INDEX)
    with warnings_to(lambda _: None), suppress(FileError):  # A map need not have a second column.
        batches = () if cells else map_batches(path, with_paths=True)
        cells += [cell for batch in batches for cell in batch.labels("sample_path", allow_empty=True)]
    return cells


def read_mapping(path: Path) -> dict[Any, Any] | None:
    """Return a client map as {client: [sample indices]} or Oort's {sample name: client}; None if it is a table."""
    return read_index_lists(path) or (_binary_map(path) if _is_binary(path) else None)


def has_lists(mapping: Mapping[Any, Any]) -> bool:
    """Return True for a map of the form {client: [sample indices]}."""
    return any(isinstance(each, list | tuple | set) for each in mapping.values())


def _is_binary(path: Path) -> bool:
    if path.is_file():
        with open_bytes(path) as stream:
            if stream.read(6).startswith((b"\x93NUMPY", b"PK\x03\x04")):
                return True
    return is_pickle(path)


def _binary_map(path: Path) -> dict[Any, Any]:
    from kuiper.files import saved_arrays  # It imports NumPy.

    try:
        with open_bytes(path) as stream:
            content = saved_arrays.loads(stream.read())
    except pickle.UnpicklingError as error:
        raise FileError(path, f"is no client map: {error}", f"export a table as CSV, or {WRITE_LISTS}") from error
    if isinstance(content, dict) and all(isinstance(one, int | float | str) for one in content.values()):
        return content
    return find_lists(content, path)


def client_sizes(path: Path) -> Counter[Any]:
    """Return the number of samples of each client in a client map or a listing."""
    if (mapping := read_mapping(path)) is not None:
        if has_lists(mapping):
            return Counter({client: len(indices) for client, indices in mapping.items()})
        return Counter(mapping.values())
    sizes: Counter[Any] = Counter()
    for batch in map_batches(path, with_paths=False):
        sizes.update(batch.labels("client_id", allow_empty=True))
    warn_of_similar(sizes, path, "client_id")
    return sizes


def in_node_order(ids: Collection[str]) -> list[str]:
    """Return the ids of a client map, sorted if they are integers."""
    return sorted(ids, key=int) if all(re.fullmatch(r"-?[0-9]{1,18}", each) for each in ids) else list(ids)


class ClientIds(NamedTuple):
    """The id of each node's client, and all ids in the client map."""

    of_nodes: list[str]
    in_map: set[str]


def client_ids(partition: Mapping[str, Any], nodes: int) -> ClientIds | None:
    """Return the ids of a resolved `partition`; None unless it has a client map with one client for each node."""
    if not (key := partition.get("_client_map_")):
        return None
    with for_key("partition.path"), warnings_to(lambda _: None):  # Reading the data reports them.
        sizes = {str(each): size for each, size in client_sizes(in_full(key, partition[key], "partition")).items()}
    lower, upper = partition.get("min_samples", 1), partition.get("max_samples") or math.inf
    kept = [each for each in in_node_order(sizes) if lower <= sizes[each] <= upper]
    return ClientIds(kept, set(sizes)) if len(kept) == nodes else None


def class_counts(path: Path) -> dict[str, Counter[str]]:
    """Return the number of samples by client and class, from a table of counts or a table with a row per sample."""
    columns = Columns(
        _COUNTS[:2], ("samples", "sample_path", "label_id"), ALIASES, layouts=[_COUNTS, _FEDSCALE], fallbacks=_CLASS
    )
    counts: dict[str, Counter[str]] = {}
    for batch in read_batches(path, columns):
        if "samples" not in batch and "sample_path" not in batch:
            raise FileError(path, "has neither a 'samples' nor a 'sample_path' column", "add one, or rename it")
        is_map = "samples" not in batch or ("sample_path" in batch and "label_id" in batch)
        samples = [1] * len(batch) if is_map else batch.integers("samples", minimum=0)
        clients, names = (batch.labels(name, allow_empty=is_map) for name in columns.required)
        for client, name, number in zip(clients, names, samples, strict=True):
            if client not in counts:
                counts[client] = Counter()
            if number:
                counts[client][name] += number
    warn_of_similar(counts, path, "client_id")
    warn_of_similar((name for classes in counts.values() for name in classes), path, "label_name")
    return counts
