"""A call may fill a Dataset's cache, but may keep no state in its other arrays, which trial calls would advance."""

import pytest
import torch
from torch.nn.functional import cross_entropy

from kuiper.errors import JobFailed
from tests.support.jobs import events
from tests.support.simulating import simulate, ungrouped


class Samples(torch.utils.data.Dataset):
    def __init__(self):
        self.data, self.targets, self.visits = torch.randn(40, 4), torch.arange(40) % 2, torch.zeros(40)

    def __len__(self):
        return 40

    def __getitem__(self, index):
        return self.data[index], self.targets[index]


class Caching(Samples):
    def __getitem__(self, index):
        return self._load(index), self.targets[index]

    def _load(self, index):
        self.visits[index] = 1
        return self.data[index]


class Inheriting(Caching):
    def __getitem__(self, index):
        return super().__getitem__(index)


def data(kind):
    return globals()[kind](), Samples()


def update(model, batches, optimizer, local_data, counts):
    x, y = next(iter(torch.utils.data.DataLoader(local_data, 8)))
    optimizer.zero_grad()
    cross_entropy(model(x), y).backward()
    optimizer.step()
    if counts:
        local_data.dataset.visits[local_data.indices] += 1


def run(folder, kind, counts):
    conf = {"algorithm": "fedavg", "num_workers": 2, "rounds": 2, "model": "softmax", "task": "classification", "batch_size": 8,
            "dataset": {"_target_": f"{__name__}.data", "kind": kind}, "local_update": {"_target_": f"{__name__}.update", "counts": counts}}
    with ungrouped():
        return simulate(folder, conf, allow=[__name__])


@pytest.mark.quick
def test_state_in_an_array_of_the_dataset_stops_the_job(tmp_path):
    with pytest.raises(JobFailed, match="changes `visits`"):
        run(tmp_path, "Samples", counts=True)


@pytest.mark.parametrize("kind", ["Samples", "Caching", "Inheriting"])
def test_reading_may_fill_a_cache(kind, tmp_path):
    assert events(run(tmp_path, kind, counts=False), "evaluation")[-1]["step"] == 2
