"""Splits in the forms that FedAvg repositories return. The first feature of a sample is its index."""

import numpy as np
import torch
from torch.utils.data import TensorDataset

LISTS = [[client + 24, client, client + 12] for client in range(12)]
FORMS = {
    "lists": LISTS, "matrix": np.array(LISTS), "tensors": list(torch.tensor(LISTS)), "objects": np.array(LISTS, object),
    "sets": {client: set(np.array(each)) for client, each in enumerate(LISTS)},
    "floats": {np.int64(client): np.array(each, float) for client, each in enumerate(LISTS)},
    "numerals": dict(sorted((str(client), each) for client, each in enumerate(LISTS))),
    "names": dict(sorted((f"user{client + 1}", each) for client, each in enumerate(LISTS))),
}


def sets():
    samples = TensorDataset(torch.stack([torch.arange(40.0), torch.ones(40)], 1), torch.arange(40) % 2)
    return samples, torch.utils.data.Subset(samples, range(8))


def split(labels, nodes, rng, form):
    if form == "drawn":
        return {client: set(each) for client, each in enumerate(np.array_split(np.random.permutation(40), 12))}
    return FORMS[form] if isinstance(form, str) else form


def grouped(form):
    train, test = sets()
    return train, test, split(None, None, None, form)


def forwarded():
    return grouped("lists")


def either(with_groups):
    if with_groups:
        return grouped("lists")
    return sets()
