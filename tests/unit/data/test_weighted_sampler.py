"""Nodes draw the samples of their shards by the weights of a WeightedRandomSampler."""

from typing import Any

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset, WeightedRandomSampler

from kuiper.attacks.adversary import Adversary
from kuiper.data import Dataset, hold_out
from kuiper.data.digest import digests
from kuiper.data.from_torch import as_dataset
from kuiper.errors import SpecError
from kuiper.learner import Batches

SAMPLES = TensorDataset(torch.arange(8.0)[:, None], torch.arange(8) % 2)
WEIGHTS = [1, 0, 3, 4, 10, 10, 0, 20]
SHARDS = [np.array([3, 0, 1, 2]), np.array([4, 5, 6, 7])]


def loader(weights: Any = WEIGHTS, **options: Any) -> DataLoader:
    return DataLoader(SAMPLES, 2, sampler=WeightedRandomSampler(weights, 2, **options))


def batches(data: Dataset, shards: Any = SHARDS, seed: int = 1) -> Batches:
    return Batches(data, shards, 4, seed, Adversary(np.empty(0, np.int64)))


def test_frequencies_follow_the_weights_within_each_shard() -> None:
    drawn = batches(as_dataset((loader(), SAMPLES))).indices(np.arange(2), 1, 10_000)
    shares = [np.bincount(row, minlength=8) / len(row) for row in drawn]
    assert shares[0] == pytest.approx([1 / 8, 0, 3 / 8, 1 / 2, 0, 0, 0, 0], abs=0.01)
    assert shares[1] == pytest.approx([0, 0, 0, 0, 1 / 4, 1 / 4, 0, 1 / 2], abs=0.01)
    assert not np.isin(drawn, [1, 6]).any()


def test_draws_depend_only_on_seed_node_and_batch() -> None:
    data = as_dataset((loader(), SAMPLES))
    together = batches(data).indices(np.arange(2), 1, 9)
    [[(x, _)]] = map(list, batches(data).walks(np.array([1]), range(7, 8)))
    assert x.flatten().tolist() == together[1, 24:28].tolist()
    assert (batches(data, seed=2).indices(np.arange(2), 1, 9) != together).any()


def test_a_client_without_a_sampler_keeps_its_epochs() -> None:
    shards = [np.arange(8), np.arange(8, 16)]
    mixed, plain = (batches(as_dataset(([first, SAMPLES], SAMPLES)), shards) for first in (loader(), SAMPLES))
    assert (mixed.indices(np.arange(2), 1, 6)[1] == plain.indices(np.arange(2), 1, 6)[1]).all()


def test_weights_stay_with_their_samples_and_are_part_of_the_digest() -> None:
    data = as_dataset((loader(), SAMPLES))
    rest = hold_out(data, 0.25, seed=1)
    kept = rest.train.take(np.arange(6))[0].flatten().long()
    assert rest.train_weights * np.mean(WEIGHTS) == pytest.approx(np.array(WEIGHTS)[kept])
    assert digests(data) != digests(as_dataset((loader(WEIGHTS[::-1]), SAMPLES)))


@pytest.mark.parametrize(("sets", "message"), [
    ((loader([1, 9]), SAMPLES), "2 weights from 1 to 9, for 8 samples"),
    ((loader([-1, *WEIGHTS[1:]]), SAMPLES), "weights from -1"),
    ((loader(replacement=False), SAMPLES), "replacement=False"),
    ((SAMPLES, loader()), "the test DataLoader samples with WeightedRandomSampler"),
])
def test_unusable_samplers_are_refused(sets: Any, message: str) -> None:
    with pytest.raises(SpecError, match=message):
        as_dataset(sets)
