"""Splits that the user's code returns: the result of a partition, and the third item of (train, test, groups)."""

import re
from collections.abc import Mapping, Sequence, Set
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from kuiper.data.dataset import Dataset
from kuiper.data.owners import Owners, with_owners
from kuiper.errors import SpecError

NOBODY = -1
"""Client of a sample that no client holds."""
_REMEDY = "return the indices of each client's training samples, such as {0: [0, 2], 1: [1, 3]} or [[0, 2], [1, 3]]"


def index_arrays(groups: Any, samples: int, key: str) -> list[np.ndarray]:
    """Return one int64 array per client. Sets are sorted, and so are the keys of a dict: `c2` precedes `c10`.

    Args:
        samples: the size of the training set.
        key: the spec key of the function, for errors.
    """
    arrays = []
    for client in _sorted_clients(groups):
        group = groups[client]
        try:
            indices = np.asarray(sorted(group) if isinstance(group, Set) else group)
            if indices.dtype == object:
                indices = np.array(indices.tolist())
        except (TypeError, ValueError) as error:
            raise SpecError(f"client {client} has a {type(group).__name__} of non-indices", _REMEDY, key=key) from error
        if indices.size and (indices.ndim != 1 or indices.dtype.kind not in "iuf"):
            found = f"{type(group).__name__} ({indices.dtype}, shape {list(indices.shape)})"
            raise SpecError(f"client {client} has a {found} in place of indices", _REMEDY, key=key)
        # Indices that NumPy has appended to an empty array are floats.
        if len(wrong := indices[(indices < 0) | (indices >= samples) | (indices != indices.round())]):
            message = f"client {client} has the index {wrong[0]}, and indices are whole numbers from 0 to {samples - 1}"
            raise SpecError(message, _REMEDY, key=key)
        arrays.append(indices.astype(np.int64))
    return arrays


def _sorted_clients(groups: Any) -> list[Any]:
    return sorted(groups, key=_sort_key) if isinstance(groups, Mapping) else list(range(len(groups)))


def _sort_key(client: Any) -> list[Any]:
    return [int(part) if part.isdecimal() else part for part in re.split(r"(\d+)", str(client))]


def with_clients(data: Dataset, groups: Sequence[np.ndarray]) -> Dataset:
    """Return the dataset with one client for each array of indices. Clients may share samples."""
    samples = np.concatenate(groups)
    owners = np.repeat(np.arange(len(groups)), list(map(len, groups)))
    clients, holders = np.full(len(data.train), NOBODY), None
    clients[samples] = owners
    if (clients != NOBODY).sum() < len(samples):
        from scipy.sparse import csr_array

        holders = csr_array((np.ones_like(samples), (samples, owners)), shape=(len(clients), len(groups)))
    return replace(with_train_clients(data, clients), _train_holders=holders)


def with_train_clients(data: Dataset, clients: np.ndarray) -> Dataset:
    """Return the dataset with other clients (N,), to which none of its test and validation samples belong."""
    return replace(data, train_clients=torch.from_numpy(clients), test_clients=None, _validation_owners=None)


def with_groups(data: Dataset, owners: Mapping[str, Owners], groups: Any) -> Dataset:
    """Return the dataset with the clients that its function has returned, and with the order of their samples."""
    if not isinstance(groups, Mapping | list | tuple | np.ndarray | torch.Tensor) or not len(groups):
        remedy = f"{_REMEDY}; for a validation set, return a dict with train, test and validation"
        raise SpecError(f"the third item, a {type(groups).__name__}, holds no groups", remedy, key="dataset")
    clients, arrays = _sorted_clients(groups), index_arrays(groups, len(data.train), "dataset")
    if (own := data.train._own_dataset) is not None:
        own.groups = [_in_own_order(groups[client], array) for client, array in zip(clients, arrays, strict=True)]
    order = np.zeros(len(data.train), np.int64)
    for indices in arrays:
        order[indices] = np.arange(len(indices))
    data = replace(with_clients(data, arrays), _train_order=order)
    if "train" in owners and "test" in owners and not owners["test"].are_positions:
        ids = _ids_of_groups(owners["train"].ids, arrays)  # The ids of test samples refer to those of the training set.
        return with_owners(data, owners, ids, ids) if ids else data
    return with_owners(data, owners, clients, list(groups) if isinstance(groups, Mapping) else clients)


def _ids_of_groups(ids: np.ndarray, groups: Sequence[np.ndarray]) -> list[Any]:
    """Return the id that the samples of each group have; [] if the groups mix or divide the ids."""
    found = [client for group in groups for client in np.unique(ids[group]).tolist()]
    return found if len(found) == len(set(found)) == len(groups) and all(map(len, groups)) else []


def _in_own_order(group: Any, indices: np.ndarray) -> np.ndarray:
    """Return the indices of a set as it iterates. That of tensors depends on their addresses, so it stays sorted."""
    if isinstance(group, Set) and not any(map(torch.is_tensor, group)):
        return np.array(list(group), np.int64)
    return indices
