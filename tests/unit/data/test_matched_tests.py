"""The seed decides both random choices of `client_test: matched`."""

import numpy as np
import pytest
import torch

from kuiper.data import Dataset
from kuiper.data.client_test import with_matched_tests

LABELS = torch.arange(120) % 2
DATA = Dataset(torch.zeros(120, 1), LABELS, torch.zeros(40, 1), LABELS[:40], 2)


def first_clients_tests(shard_size, seed):
    shards = np.split(np.arange(120), 120 // shard_size)
    return sorted(with_matched_tests(DATA, shards, seed)._test_shards[0].tolist())


@pytest.mark.quick
def test_the_seed_chooses_the_samples():
    """The client gets exactly 10 of the 20 samples of each class."""
    assert first_clients_tests(60, seed=1) == first_clients_tests(60, seed=1) != first_clients_tests(60, seed=2)


def test_the_seed_rounds_the_class_counts():
    """A third of the client's samples have label 1, which gives 6.67 of 20 test samples."""
    assert {LABELS[first_clients_tests(3, seed)].sum().item() for seed in range(20)} == {6, 7}
