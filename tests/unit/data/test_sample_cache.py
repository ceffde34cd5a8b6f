"""Datasets that are not read in whole batches: `__getitems__`, and the cache that the user declares."""

import random
from typing import Any

import numpy as np
import pytest
import torch
from torch.testing import assert_close
from torch.utils import data as tud

from kuiper.data import sample_cache
from kuiper.data.from_torch import as_dataset, as_own_dataset, from_torch
from kuiper.errors import SpecError
from tests.support.datasets import Made

INDICES = [5, 2, 2, 7]


def plain(i: int) -> Any:
    return torch.tensor([float(i)]), i % 3


class Bulk(Made):
    def __getitems__(self, indices: list[int]) -> Any:
        return [self.sample(index) for index in indices]


class Negated(Bulk):
    def __getitem__(self, index: int) -> Any:
        return plain(-index)


class Forwarding:
    def __init__(self, inner: Any) -> None:
        self.inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def __len__(self) -> int:
        return len(self.inner)

    def __getitem__(self, index: int) -> Any:
        return plain(-index)


class Collating(Made):
    def __getitems__(self, indices: list[int]) -> Any:
        return tud.default_collate([self.sample(index) for index in indices])


def test_getitems_is_called_as_by_a_dataloader() -> None:
    bulk, collating = Bulk(lambda i: (torch.rand(2) + i, i % 3)), Collating(plain)
    for dataset, collate in ((bulk, None), (tud.Subset(bulk, range(9, 0, -1)), None), (collating, tuple)):
        source = from_torch(dataset, dataset, collate_fn=collate).train
        batches = iter(tud.DataLoader(dataset, batch_sampler=[INDICES], collate_fn=collate))
        torch.manual_seed(4)
        assert_close(source.take(np.array(INDICES), 4), tuple(next(batches)), rtol=0, atol=0)
        assert source.reading.startswith("with __getitems__") and bulk.reads == collating.reads == 0


@pytest.mark.parametrize("dataset", [Negated(plain), tud.Subset(Negated(plain), range(9)), Forwarding(Bulk(plain)), Collating(plain)])
def test_getitems_never_bypasses_a_getitem_or_needs_a_missing_collate_fn(dataset: Any) -> None:
    found = from_torch(dataset, dataset).train.take(np.array(INDICES))
    assert_close(found, tuple(tud.default_collate([dataset[index] for index in INDICES])))


def test_an_error_in_getitems_names_the_sample() -> None:
    with pytest.raises(SpecError, match="train sample 7 cannot be read: ZeroDivisionError"):
        from_torch(Bulk(lambda i: plain(i + 0 // (i - 7))), Made(plain))


def mixing(samples: list[Any]) -> Any:
    samples[0][0].add_(torch.rand(()))
    return tud.default_collate(samples)


@pytest.mark.parametrize(("sample", "collate"), [
    (plain, None),
    (plain, mixing),
    (lambda i: {"ids": np.arange(1 + i % 4), "path": f"{i}.txt", "labels": i % 2}, None),
    (lambda i: plain(i + (random.random() > 1)), None),
], ids=["plain", "a collate_fn that writes", "ragged", "a draw without effect"])
def test_a_cached_set_gives_the_same_batches_without_reading(sample: Any, collate: Any) -> None:
    train, test = Made(sample), Made(sample)
    cached = as_dataset({"train": train, "test": test, "collate_fn": collate, "cache": ["train"]})
    expected, before = from_torch(Made(sample), Made(sample), collate_fn=collate).train, (train.reads, test.reads)
    for key in range(3):
        batch = cached.train.take(np.array(INDICES), key)
        assert_close(batch, expected.take(np.array(INDICES), key), rtol=0, atol=0)
        batch[0].zero_()
    cached.test.take(np.array(INDICES))
    assert (train.reads, test.reads) == (before[0], before[1] + len(INDICES))


@pytest.mark.parametrize("draw", [lambda: torch.rand(()).item(), np.random.rand, random.random, np.random.default_rng(0).random])
def test_a_random_set_is_refused(draw: Any) -> None:
    noisy = Made(lambda i: (torch.tensor([draw()]), i % 2))
    with pytest.raises(SpecError, match="`cache` lists test, but reading its sample 0 twice"):
        from_torch(Made(plain), noisy, cache=["train", "test"])


@pytest.mark.parametrize("dataset", [
    Made(lambda i: plain(i + (random.random() < 0.03)), 2),
    Made(lambda i: plain(i + (random.random() if i == 701 else 0)), 900),
], ids=["rarely", "in one sample"])
def test_slight_randomness_is_found(dataset: Any) -> None:
    with pytest.raises(SpecError, match="twice gives different values"):
        from_torch(dataset, Made(plain), cache=["train"])


def test_all_caches_of_a_process_share_one_limit(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(sample_cache, "LIMIT", 1_000_000)
    clients, budget = [Made(lambda i: (torch.ones(1000), i % 2), 150) for _ in range(3)], sample_cache.CacheBudget()
    sources = [as_own_dataset({"train": each, "cache": ["train", "test"]}, "train", _budget=budget).train for each in clients]
    assert [source.reading == "once, and cached" for source in sources] == [True, False, False]
    assert caplog.text.count("the train set is not cached") == 1 and sources[2].take(np.arange(2))[0].sum() == 2000


def test_a_declaration_for_a_set_that_is_not_read_does_not_move_to_the_other() -> None:
    noisy = Made(lambda i: (torch.rand(1), i % 2))
    assert not as_own_dataset({"train": noisy, "cache": ["test"]}, "train").train.is_fast
    assert not as_own_dataset({"train": Made(plain), "test": noisy, "cache": ["train"]}, "test").test.is_fast


@pytest.mark.parametrize("cache", ["train", True, ["validation"], [["train"]]])
def test_cache_must_list_given_sets(cache: Any) -> None:
    with pytest.raises(SpecError, match="`cache` is"):
        as_dataset({"train": Made(plain), "test": Made(plain), "cache": cache})
