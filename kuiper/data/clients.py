"""Clients that a data set comes with, or that a file gives its samples to: one node for each.

Letters: N training samples, n nodes, C clients.
"""

import logging
import unicodedata
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from kuiper.data.dataset import Dataset
from kuiper.data.dirichlet_sizes import deal
from kuiper.data.groups import NOBODY, with_clients, with_train_clients
from kuiper.errors import SpecError
from kuiper.files import numerals
from kuiper.files.cells import warn_of_similar
from kuiper.files.client_maps import (
    INDEX,
    LABEL,
    has_lists,
    in_node_order,
    map_batches,
    map_column,
    possible_index,
    read_mapping,
)
from kuiper.files.index_lists import WRITE_LISTS
from kuiper.files.messages import FileError, for_key, quote, warn
from kuiper.files.user_paths import in_full

log = logging.getLogger(__name__)

_LABEL_NOISE = 0.1  # A map with a larger share of other labels describes other samples.
_FORMAT = f"give a CSV (client_id,sample_path) or a pickle {{sample name: client}}, or {WRITE_LISTS}"


def natural(
    labels: np.ndarray, nodes: int, rng: np.random.Generator, *, min_samples: int = 1, max_samples: int | None = None
) -> list[np.ndarray]:
    """Give each node the samples of one client, in the order of the clients' numbers.

    Clients outside the bounds take no part (`filter_less` and `filter_more` of Kuiper); a warning counts them.

    Args:
        labels: (N,) int64, the client of each sample, `NOBODY` for none.
        nodes: n, which must be the number of clients that take part.
        rng: unused.
        min_samples, max_samples: of a client that takes part; None for no upper bound.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: the clients that take part are not as many as the nodes; the error names both numbers.
    """
    held = np.flatnonzero(labels >= 0)
    sizes_c = np.bincount(labels[held])
    parts = deal(held, labels[held], len(sizes_c))
    few_c = sizes_c < max(min_samples, 1)
    many_c = np.zeros_like(few_c) if max_samples is None else sizes_c > max_samples
    out_c = few_c | many_c
    if out_c.any():
        log.warning(
            "partition: %d of %d clients take no part, with %d of %d samples: %d have fewer than %d%s",
            out_c.sum(), len(sizes_c), sizes_c[out_c].sum(), len(labels),
            few_c.sum(), min_samples, "" if max_samples is None else f", {many_c.sum()} more than {max_samples}",
        )  # fmt: skip
    taking_part = int((~out_c).sum())
    if taking_part != nodes:
        bounds = f"{min_samples} samples or more" if max_samples is None else f"{min_samples} to {max_samples} samples"
        remedy = f"write `num_workers: {taking_part}`, or `partition: iid` to pool the clients' samples"
        raise SpecError(
            f"is {nodes}, and the data set has {taking_part} clients with {bounds}",
            remedy if taking_part else "lower partition.min_samples",
            key="num_workers",
        )
    return [part for part, out in zip(parts, out_c, strict=True) if not out]


def with_client_map(data: Dataset, path: str) -> Dataset:
    """Return a data set whose training samples belong to the clients that a file names.

    Args:
        path: of the map, in full. A table with the columns client_id and sample_path, where clients are numbered
            by their ids if these are integers, and otherwise as they appear;
            or a pickle {sample name: client number}, of which nothing is run.
            A sample is found by its path below the training set, its file name, that without its suffix, or the part
            before `__`. Where a data set has no names, a column such as `sample_index` or `image_id` gives the
            position of each sample. Without one, row i of a table is sample i.
            Or {client: [sample positions]}, see `kuiper.files.index_lists`. These clients may share samples.

    Raises:
        SpecError: the file cannot be read, is no map, has none of the samples or other labels; `path` is relative.
    """
    file = in_full("path", path, "partition")
    with for_key("partition.path"):
        mapping = read_mapping(file)
        if mapping and has_lists(mapping):
            return _with_lists(data, mapping, file)
        pickled, has_names = mapping is not None, data.train_names is not None
        names, numbers = _read_table(file, has_names) if mapping is None else _from_pickle(mapping, file)
        total = len(data.train)
        if data.train_names is None:
            rows = _rows_by_position(file, len(numbers), total, pickled)
        else:
            row_of = _by_sample(names, numbers.tolist(), file)
            rows = np.array([_row(name, row_of) for name in data.train_names.tolist()], np.int64)
        if not pickled and data.train.labels is not None:
            _check_labels(file, data, rows)
    clients = np.where(rows == NOBODY, NOBODY, numbers[rows])
    lost = int((clients == NOBODY).sum())
    if lost == total:
        raise SpecError(
            f"{file} has none of the {total} training samples; it names {names[0]!r}, and the data set "
            f"{data.train_names[0] if data.train_names is not None else ''!r}",
            "give the map that belongs to this data set",
            key="partition.path",
        )
    if lost:
        log.warning("%s: %d of %d training samples are not in it, and take no part", file, lost, total)
    return with_train_clients(data, clients)


def _with_lists(data: Dataset, lists: Mapping[str, list[int]], file: Path) -> Dataset:
    """Return the data set with the clients of {client: [sample positions]}."""
    total, ids = len(data.train), in_node_order(lists)
    for client in ids:
        if (largest := max(lists[client], default=0)) >= total:
            cause = f"gives client {quote(client)} the index {largest}, and the training set has {total} samples"
            raise FileError(file, cause, "count from 0; if it also splits the test set, write `client_test: pooled`")
    if lost := total - len(set[int]().union(*lists.values())):
        log.warning("%s: %d of %d training samples are not in it, and take no part", file, lost, total)
    return with_clients(data, [np.array(lists[client], np.int64) for client in ids])


def _rows_by_position(file: Path, count: int, total: int, pickled: bool) -> np.ndarray:
    """Return the row (N,) of each sample in a map of `count` rows, or `NOBODY`, for a data set without names."""
    cells = [] if pickled else map_column(file, INDEX)
    values = (numerals.parse(cell, ".") for cell in cells)
    index = [int(value) if value is not None and value.is_integer() else -1 for value in values]
    if count == total and sorted(index) == list(range(1, total + 1)):
        index = [at - 1 for at in index]
    uses = Counter(index)
    invalid = [cell for cell, at in zip(cells, index, strict=True) if not 0 <= at < total or uses[at] > 1]
    if index and not invalid:
        rows = np.full(total, NOBODY)
        rows[index] = np.arange(count)
        return rows
    if invalid:
        cause = f"has the sample index {quote(invalid[0])}, which is repeated or not a number from 0 to {total - 1}"
        if count != total:
            raise FileError(file, cause, "give each sample's position in the training set, once")
        warn(file, f"{cause}; ignoring that column, so row i describes training sample i")
    if count != total or pickled:
        cause = f"has {count} samples, and the data set {total}, without names"
        remedy = f"give a CSV with a column {INDEX}, or a row for each training sample in order; or {WRITE_LISTS}"
        raise FileError(file, cause, remedy)
    if not cells and _is_shuffled(possible_index(file)):
        warn(
            file,
            "row i describes training sample i, although a column numbers the samples in another order; "
            f"name that column {INDEX} if it gives their positions, and otherwise remove it",
        )
    return np.arange(total)


def _is_shuffled(cells: list[str]) -> bool:
    """Return True if the cells hold each number from 0 or 1 once, and not in ascending order."""
    numbers = [int(cell) for cell in cells if cell.isdecimal()]
    ascending = sorted(numbers)
    return numbers != ascending and ascending in (list(range(len(cells))), list(range(1, len(cells) + 1)))


def _check_labels(file: Path, data: Dataset, rows: np.ndarray) -> None:
    """Compare the labels of a map, if it has any, with those of the samples that its `rows` (N,) were matched to."""
    try:
        cells = map_column(file, LABEL)
    except FileError as error:
        log.warning("partition.path: the labels of the map were not checked: %s", error.message)
        return
    matched = zip(rows.tolist(), data.labels.tolist(), strict=True) if cells else ()
    pairs = Counter((cells[row], label) for row, label in matched if row != NOBODY and cells[row])
    names, numbers = data.names, [str(label) for label in range(max(data.classes, 2))]
    spellings = [each for each in (names, numbers) if {cell for cell, _ in pairs} <= set(each)]
    commonest = {cell: label for (cell, label), _ in reversed(pairs.most_common())}
    expected = [{(each[label], label) for label in range(len(each))} for each in spellings] or [set(commonest.items())]
    wrong = min((pairs.keys() - each for each in expected), key=len)
    if not wrong:
        return
    (cell, label), count = min(wrong), sum(pairs[pair] for pair in wrong)
    cause = (
        f"has other labels than the data set for {count} of {pairs.total()} samples, "
        f"such as {quote(cell)} for one of class {quote(names[label] if label < len(names) else label)}"
    )
    if spellings and data.train_names is None and count > _LABEL_NOISE * pairs.total():
        remedy = f"give each sample's position, from 0, in a column {INDEX}; or remove the labels if they should differ"
        raise FileError(file, cause, remedy)
    warn(file, f"{cause}; the data set's labels are used")


def _portable(name: str) -> str:
    """Return a path in one spelling, whether Linux, macOS or Windows wrote it."""
    return unicodedata.normalize("NFC", name).replace("\\", "/").removeprefix("./")


def _by_sample(names: list[str], clients: list[int], file: Path) -> dict[str, int]:
    row_of = {_portable(name): row for row, name in enumerate(names)}
    if len(row_of) < len(names):
        shared = [name for row, name in enumerate(names) if clients[row_of[_portable(name)]] != clients[row]]
        if shared:
            warn(file, f"gives samples such as {quote(shared[0])} to several clients; the last row counts")
    return row_of


def _row(name: str, row_of: Mapping[str, int]) -> int:
    name = _portable(name)
    file = name.rpartition("/")[2]
    stem = file.rpartition(".")[0] or file
    forms = (name, file, stem, stem.partition("__")[0])
    return next((row_of[form] for form in forms if form in row_of), NOBODY)


def _read_table(file: Path, with_names: bool) -> tuple[list[str], np.ndarray]:
    """Names of samples, and their clients (rows,), numbered by integer id as in a trace, or else by appearance."""
    number: dict[str, int] = {}
    names, clients = [], []
    for batch in map_batches(file, with_names):
        names += batch.paths("sample_path") if with_names else []
        clients += [number.setdefault(client, len(number)) for client in batch.labels("client_id", allow_empty=True)]
    warn_of_similar(number, file, "client_id")
    ranks = np.argsort([number[client] for client in in_node_order(number)])
    return names, ranks[np.array(clients, np.int64)]


def _from_pickle(content: Mapping[Any, Any], file: Path) -> tuple[list[str], np.ndarray]:
    """Names of samples, and their clients (entries,), numbered in their order."""
    if not content or not all(type(each) is int for each in content.values()):
        raise SpecError(f"{file} holds no {{sample name: client number}}", _FORMAT, key="partition.path")
    numbers = np.unique(np.array(list(content.values()), np.int64), return_inverse=True)[1]
    return [str(name) for name in content], numbers
