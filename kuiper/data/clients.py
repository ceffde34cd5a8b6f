"""Clients that a data set comes with, or that a file gives its samples to: one node for each.

Letters: N training samples, n nodes, C clients.
"""

from __future__ import annotations

import logging
import unicodedata
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch

from kuiper.data.dataset import Dataset
from kuiper.errors import SpecError
from kuiper.files.cells import warn_of_similar
from kuiper.files.client_maps import map_batches, pickled_map
from kuiper.files.messages import for_key, quote, warn
from kuiper.files.pickles import is_pickle
from kuiper.files.user_paths import in_full

log = logging.getLogger(__name__)

NOBODY = -1
"""Client of a sample that no client holds."""
_FORMAT = "give a CSV (client_id,sample_path,label_name,label_id) or a pickle {sample name: client}"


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
    order = held[np.argsort(labels[held], kind="stable")]
    sizes_c = np.bincount(labels[held])
    parts = np.split(order, np.cumsum(sizes_c)[:-1])
    few_c = sizes_c < max(min_samples, 1)
    many_c = np.zeros_like(few_c) if max_samples is None else sizes_c > max_samples
    out_c = few_c | many_c
    if out_c.any():
        log.warning(
            "partition: %d of %d clients take no part, with %d of %d samples: %d have fewer than %d, %d more than %s",
            out_c.sum(), len(sizes_c), sizes_c[out_c].sum(), len(labels),
            few_c.sum(), min_samples, many_c.sum(), max_samples,
        )  # fmt: skip
    taking_part = int((~out_c).sum())
    if taking_part != nodes:
        bounds = f"{min_samples} samples or more" if max_samples is None else f"{min_samples} to {max_samples} samples"
        raise SpecError(
            f"num_workers: is {nodes}, and the data set has {taking_part} clients with {bounds}",
            f"write `num_workers: {taking_part}`" if taking_part else "lower partition.min_samples",
        )
    return [part for part, out in zip(parts, out_c, strict=True) if not out]


def with_client_map(data: Dataset, path: str) -> Dataset:
    """Return a data set whose training samples belong to the clients that a file names.

    Args:
        path: of the map, in full. A table with the columns client_id and sample_path, where clients are numbered
            as they appear; or a pickle {sample name: client number}, of which nothing is run.
            A sample is found by its path below the training set, its file name, that without its suffix, or the part
            before `__`. Where a data set has no names, row i of a table is sample i.

    Raises:
        SpecError: the file cannot be read, is no map, or has none of the samples; `path` is relative.
    """
    file = in_full("path", path, "partition")
    with for_key("partition.path"):
        pickled = is_pickle(file)
        names, numbers = _read_pickle(file) if pickled else _read_table(file, data.train_names is not None)
    total = len(data.train)
    if data.train_names is None:
        if len(numbers) != total or pickled:
            raise SpecError(
                f"partition.path: {file} has {len(numbers)} samples, and the data set {total}, without names",
                "give a CSV with one row for each training sample, in their order",
            )
        clients = numbers
    else:
        client_of = _by_sample(names, numbers.tolist(), file)
        clients = np.array([_client(name, client_of) for name in data.train_names.tolist()], np.int64)
    lost = int((clients == NOBODY).sum())
    if lost == total:
        raise SpecError(
            f"partition.path: {file} has none of the {total} training samples; it names {names[0]!r}, and the data set "
            f"{data.train_names[0] if data.train_names is not None else ''!r}",
            "give the map that belongs to this data set",
        )
    if lost:
        log.warning("%s: %d of %d training samples are not in it, and take no part", file, lost, total)
    return replace(data, train_clients=torch.from_numpy(clients), test_clients=None)


def _portable(name: str) -> str:
    """Return a path in one spelling, whether Linux, macOS or Windows wrote it."""
    return unicodedata.normalize("NFC", name).replace("\\", "/").removeprefix("./")


def _by_sample(names: list[str], clients: list[int], file: Path) -> dict[str, int]:
    client_of = dict(zip(map(_portable, names), clients, strict=True))
    if len(client_of) < len(names):
        shared = [name for name, client in zip(names, clients, strict=True) if client_of[_portable(name)] != client]
        if shared:
            warn(file, f"gives samples such as {quote(shared[0])} to several clients; the last row counts")
    return client_of


def _client(name: str, client_of: Mapping[str, int]) -> int:
    name = _portable(name)
    file = name.rpartition("/")[2]
    stem = file.rpartition(".")[0] or file
    forms = (name, file, stem, stem.partition("__")[0])
    return next((client_of[form] for form in forms if form in client_of), NOBODY)


def _read_table(file: Path, with_names: bool) -> tuple[list[str], np.ndarray]:
    """Names of samples, and their clients (rows,), numbered in the order of their appearance."""
    number: dict[str, int] = {}
    names, clients = [], []
    for batch in map_batches(file, with_names):
        names += batch.paths("sample_path") if with_names else []
        clients += [number.setdefault(client, len(number)) for client in batch.labels("client_id", allow_empty=True)]
    warn_of_similar(number, file, "client_id")
    return names, np.array(clients, np.int64)


def _read_pickle(file: Path) -> tuple[list[str], np.ndarray]:
    """Names of samples, and their clients (entries,), numbered in their order."""
    content = pickled_map(file)
    if not content or not all(type(each) is int for each in content.values()):
        raise SpecError(f"partition.path: {file} holds no {{sample name: client number}}", _FORMAT)
    numbers = np.unique(np.array(list(content.values()), np.int64), return_inverse=True)[1]
    return [str(name) for name in content], numbers
