"""One split in every form in which a dataset function can return it."""

import numpy as np
import torch
from torch.utils.data import ConcatDataset, DataLoader, Subset, TensorDataset

CLIENTS, SIZE = 3, 8
IDS = {"from_0": [0, 1, 2], "from_1": [1, 2, 3], "shuffled": [2, 0, 1], "names": ["a", "b", "c"], "unsorted": ["c", "a", "b"]}
TRAINS = ("list", "loaders", "attribute", "key", "group_list", "group_dict", "groups_and_attribute")
TESTS = ("list", "loaders", "attribute")


def samples(owner, start=0):
    """Return samples whose first value is their owner."""
    return TensorDataset(torch.tensor([[owner, index] for index in range(start, start + SIZE)]).float(), torch.arange(SIZE) % 2)


def with_ids(ids):
    joined = ConcatDataset([samples(owner) for owner in range(len(ids))])
    joined.client_ids = np.repeat(ids, SIZE)
    return joined


def data(train, test, ids="from_0", sets=CLIENTS, validation=0):
    ids = IDS[ids]
    owners = np.argsort(ids) if ids == IDS["shuffled"] else range(sets)  # Set i belongs to the client with id i.
    tests = [samples(owner, SIZE) for owner in owners]
    tests = {"list": tests, "loaders": list(map(DataLoader, tests)), "attribute": with_ids(ids)}[test]
    parts = [samples(owner) for owner in range(CLIENTS)]
    whole, groups = ConcatDataset(parts), np.arange(CLIENTS * SIZE).reshape(CLIENTS, SIZE).tolist()
    if validation:
        return {"train": parts, "test": tests, "validation": [samples(owner) for owner in range(validation)]}
    return {
        "list": ([Subset(whole, group) for group in groups], tests),
        "loaders": (list(map(DataLoader, parts)), tests),
        "attribute": (with_ids(ids), tests),
        "key": {"train": whole, "test": tests, "train_clients": np.repeat(ids, SIZE)},
        "group_list": (whole, tests, groups),
        "group_dict": (whole, tests, dict(zip(ids, groups))),
        "groups_and_attribute": (with_ids(ids[::-1]), with_ids(ids[::-1]) if test == "attribute" else tests, groups),
    }[train]
