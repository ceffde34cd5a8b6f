"""Match the test and validation samples that a user's function returns with the clients of its training set."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import torch

from kuiper.data.dataset import Dataset
from kuiper.errors import SpecError


class Owners(NamedTuple):
    """The client of each sample of a set.

    Attributes:
        ids: (N,) client ids, or positions in a list with one Dataset per client.
        are_positions: True for the latter.
    """

    ids: np.ndarray
    are_positions: bool = False


def by_ids(data: Dataset, owners: Mapping[str, Owners]) -> Dataset:
    """Return the dataset with the clients of its training samples, numbered from 0 in the order of their ids."""
    if "train" not in owners:
        return data
    ids, firsts, numbers = np.unique(owners["train"].ids, return_index=True, return_inverse=True)
    data = replace(data, train_clients=torch.from_numpy(numbers))
    return with_owners(data, owners, ids.tolist(), listed=ids[firsts.argsort()].tolist())


def with_owners(data: Dataset, owners: Mapping[str, Owners], clients: Sequence[Any], listed: Sequence[Any]) -> Dataset:
    """Return the dataset with the clients of its test and validation samples; -1 for one without training samples.

    Args:
        owners: by the name of their set.
        clients: the id of client 0, 1 and so on.
        listed: the same ids in the order in which the function has returned them.
    """
    number_of = {client: number for number, client in enumerate(clients)}

    def numbers(name: str) -> list[int]:
        ids, are_positions = owners[name]
        if are_positions:
            _require_one_set_each(name, int(ids.max()) + 1, clients, listed)
            return list(ids.tolist())
        return [number_of.get(client, -1) for client in ids.tolist()]

    if "test" in owners:
        data = replace(data, test_clients=torch.tensor(numbers("test")))
    if "validation" in owners:
        data = replace(data, _validation_owners=np.array(list(enumerate(numbers("validation")))).T)
    return data


def _require_one_set_each(name: str, sets: int, clients: Sequence[Any], listed: Sequence[Any]) -> None:
    """Raise SpecError unless a list of sets can only be in the order of the clients."""
    if sets != len(clients):
        raise SpecError(
            f"the function returns {sets} {name} sets for {len(clients)} clients, so it is unknown whose set is whose",
            f"return one {name} set per client, which may repeat a Dataset, or join them in one ConcatDataset",
            key="dataset",
        )
    if list(clients) not in (list(range(sets)), list(listed)):
        raise SpecError(
            f"the list of {name} sets may follow the clients as returned, {listed[:5]}, or as sorted, {clients[:5]}",
            f"number the clients from 0, so that {name} set i belongs to client i",
            key="dataset",
        )
