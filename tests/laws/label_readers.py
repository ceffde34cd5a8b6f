"""Functions that count the classes of single samples, in every way of reading them."""

import copy
import pickle
from collections import Counter

from torch.nn import functional as F
from torch.utils.data import DataLoader, Subset

COUNTS = []
"""For each call and way: the classes that a Counter finds, and those of the same labels as `int`."""
WAYS = (
    list,
    lambda data: [data[index] for index in range(len(data))],
    lambda data: list(Subset(data, range(len(data)))),
    lambda data: [sample for batch in DataLoader(data, 16, collate_fn=list) for sample in batch],
    lambda data: list(copy.deepcopy(data)),
)


def count(data, ways=WAYS):
    for way in ways:
        labels = [y for _, y in way(data)]
        COUNTS.append((Counter(labels), Counter(map(int, labels))))


def update(model, batches, optimizer, local_data):
    count(local_data, (*WAYS, lambda data: data[:], lambda data: pickle.loads(pickle.dumps(data))))
    count(batches.dataset)
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


def evaluate(model, batches):
    count(batches.dataset, WAYS[:4])
    return {"top_1": 0.0}
