"""Partial sums of updates: the bits of single updates, few of them in memory at once, and none where each is needed."""

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
import pytest
import torch

from kuiper.aggregation.sums import partial_sum
from kuiper.algorithms.federated import FedAvg, FedBuff, FedDyn, FedNova, FedProx, QFedAvg, Scaffold
from kuiper.optim.local_dp import Gaussian
from kuiper.selection import Random
from tests.support.stage import SEED, Stage, Staged, Watched

stage = pytest.fixture(lambda tmp_path: partial(Stage, tmp_path))
ALL = {"selector": Random(), "clients_per_round": 5, "overcommit": 1.0, "local_steps": 2}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("scale", [1e-6, 1e-2, 1.0])
def test_sums_of_sums_have_the_bits_of_the_whole(scale: float) -> None:
    """In any order and any groups; a plain float64 sum does not."""
    rng = np.random.default_rng(SEED)
    rows = scale * torch.from_numpy(rng.standard_normal((60, 999))).float()
    weights = rng.integers(1, 500, 60) / 256
    whole = partial_sum(rows, weights.tolist())
    for _ in range(5):
        order = rng.permutation(60)
        groups = np.split(order, np.sort(rng.integers(0, 60, 4)))
        assert torch.equal(sum(partial_sum(rows[group], weights[group].tolist()) for group in groups), whole)
        total = torch.zeros_like(whole)
        for group in groups:
            partial_sum(rows[group], weights[group].tolist(), total)
        assert torch.equal(total, whole)
    exact = torch.from_numpy(weights) @ rows.double()
    assert (whole - exact).abs().max() <= 60 * 2**-41 + 1e-12


def test_what_is_too_large_for_the_grid_is_summed_all_the_same() -> None:
    rows = torch.tensor([[1e9, 3e30, torch.inf], [1.0, -1e30, 0.0]])
    assert partial_sum(rows, [2.0, 0.5]).tolist() == pytest.approx([2e9 + 0.5, 5.5e30, torch.inf])


@pytest.mark.parametrize("make", [
    FedAvg, partial(FedAvg, weighting="uniform", local_dp=Gaussian()), partial(FedAvg, local_epochs=0.5), FedProx, Scaffold,
    FedDyn])  # fmt: skip
def test_a_simulation_holds_few_updates_at_once(
    make: Callable[..., FedAvg], stage: Staged, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And learns the same models, bit for bit."""
    monkeypatch.setattr(Watched, "block_size", 2)
    shards = np.split(np.arange(360), [40, 80, 120, 160, 200, 210])

    def play(counts_known: bool) -> Stage:
        here = stage(7, shards=shards, changes={"counts_known": counts_known, "deadline": 1e6})
        here.play(partial(make, **{name: each for name, each in ALL.items() if name not in getattr(make, "keywords", {})}))
        return here

    rows, sums = play(False), play(True)
    assert torch.equal(torch.stack(sums.learner.evaluated), torch.stack(rows.learner.evaluated))
    assert max(map(len, sums.learner.trained)) == 2 < max(map(len, rows.learner.trained))
    same = ("bytes_in", "bytes_out", "clock", "loss", "clients", "client_seconds")
    assert [[line[name] for name in same] for line in sums.steps()] == [[line[name] for name in same] for line in rows.steps()]


@pytest.mark.parametrize(("make", "changes", "sums"), [
    (FedAvg, {}, True), (FedProx, {}, True), (Scaffold, {}, True), (FedDyn, {}, True),
    (FedAvg, {"averages": False}, False), (FedAvg, {"on_nan": "drop"}, False),
    (FedAvg, {"byzantine": np.array([1])}, False),
    (QFedAvg, {}, False), (FedNova, {}, False), (FedBuff, {}, False),
    (FedAvg, {"deadline": 9.0}, False), (FedAvg, {"deadline": 9.0, "counts_known": True}, True),
    (partial(FedAvg, overcommit=1.3), {}, False), (partial(FedAvg, overcommit=1.3), {"counts_known": True}, True),
])  # fmt: skip
def test_updates_are_summed_where_none_is_needed_by_itself(
    make: Callable[..., FedAvg], changes: dict[str, Any], sums: bool, stage: Staged
) -> None:
    how = {"selector": Random()} if make is FedBuff else ALL
    if isinstance(make, partial):
        how = {**ALL, **make.keywords}
    algorithm = make(stage(7, changes=changes).job, **how)
    assert algorithm.sums == sums == (algorithm.update.layout == "sum")
