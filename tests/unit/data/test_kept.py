"""Data that a warm process keeps for its forks, and results that are derived from them."""

import pytest
import torch
from torch import Tensor

from kuiper.data import Dataset, hold_out, kept


def test_a_result_is_reused_only_for_kept_tensors_that_are_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kept, "_kept", {})
    monkeypatch.setattr(kept, "_tensors", set())
    passes = []

    @kept.kept
    def read() -> tuple[Tensor]:
        return (torch.ones(3),)

    @kept.derived
    def total(x: Tensor, factor: int) -> float:
        passes.append(factor)
        return factor * float(x.sum())

    assert [total(*read(), 1), total(*read(), 1), total(*read(), 2)] == [3, 3, 6] and passes == [1, 2]
    read()[0].add_(1)
    assert total(*read(), 1) == 6
    other = torch.ones(3)
    assert total(other, 1) == 3
    other.numpy()[:] = 0
    assert total(other, 1) == 0


def test_a_split_of_kept_data_is_shared_while_there_is_room(monkeypatch: pytest.MonkeyPatch) -> None:
    def read() -> tuple[Tensor, Tensor]:
        return torch.arange(40.0).reshape(20, 2), torch.arange(20) % 2

    def split(samples: tuple[Tensor, Tensor], seed: int) -> Tensor:
        x: Tensor = hold_out(Dataset(*samples, *samples, classes=2), 0.5, seed).train_x
        return x

    expected = [split(read(), seed) for seed in (1, 2, 3)]
    monkeypatch.setattr(kept, "_kept", {})
    monkeypatch.setattr(kept, "_tensors", set())
    monkeypatch.setattr(kept, "_room", 2 * (80 + 80))  # the inputs and labels of two splits
    samples = kept.kept(read)()
    first, again = ([split(samples, seed) for seed in (1, 2, 3)] for _ in range(2))
    assert [one is other for one, other in zip(first, again, strict=True)] == [True, True, False]
    assert all(map(torch.equal, again, expected)) and kept.room() == 0
