"""Federated learning over the local link: selection, server optimisers, and local training as the papers define them."""

import math
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import Tensor

from kuiper import random
from kuiper.algorithms.federated import FedAvg, FedBuff, FedDyn, FedNova, FedProx, QFedAvg, Scaffold
from kuiper.devices.availability import Availability
from kuiper.devices.profiles import Profiles
from kuiper.link import Link
from kuiper.optim import SGD
from kuiper.optim.adaptive import FedYogi
from kuiper.optim.local_dp import Gaussian
from kuiper.record.checkpoints import CheckpointManager
from kuiper.selection import Random, Selector
from tests.support.quadratics import ALL, Quadratics
from tests.support.stage import BATCH, LR, SEED, Staged, close

# -- selection -----------------------------------------------------------------------------


class Greedy(Selector):
    """The clients of the highest utility, among them all that were never asked; it keeps what it is told."""

    def __init__(self) -> None:
        self.told: list[tuple[Any, ...]] = []

    def register(self, nodes: np.ndarray, samples: np.ndarray, seconds: np.ndarray) -> None:
        self.registered = nodes.tolist(), samples.tolist(), seconds
        self.utility = np.full(len(nodes), np.inf)

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        order = np.lexsort((random.keys(seed, "select", available, round), -self.utility[available]))
        return np.sort(available[order[:count]])

    def update(self, *told: Any) -> None:
        self.told.append(told)
        self.utility[told[1]] = np.where(told[4], told[2], self.utility[told[1]])

    @property
    def state(self) -> dict[str, Tensor]:
        return {"utility": torch.from_numpy(self.utility)}

    @state.setter
    def state(self, state: dict[str, Tensor]) -> None:
        self.utility = state["utility"].numpy()


def rounds(selector: Selector, **how: Any) -> Callable[..., FedAvg]:
    return partial(FedAvg, **{"selector": selector, "clients_per_round": 3, "overcommit": 1.3, "local_steps": 2} | how)


def test_a_selector_is_told_of_all_clients_and_of_each_round(stage: Staged) -> None:
    """Of four that are asked three count; the straggler is no faster than they are."""
    ms, kbit = np.array([1.0, 2, 3, 4, 5, 6]), np.full(6, 100.0)
    shards = np.split(random.permutation(SEED, "shards", 0, 0, 360), [10, 30, 130, 200, 300])
    here, greedy = stage(6, shards=shards, profiles=Profiles(ms, kbit, np.full(6, 0.5), np.inf)), Greedy()
    here.play(rounds(greedy))
    nodes, samples, expected = greedy.registered
    assert (nodes, samples) == ([0, 1, 2, 3, 4, 5], [10, 16, 16, 16, 16, 16])  # held, or used in 2 steps of 8
    size, head = 4 * here.learner.size, 32 + 4  # a header and an id; an answer has three columns too
    assert expected == pytest.approx(1 + 8 * (2 * (size + head) + 3 * 8) / 1e5 + 3 * 2 * BATCH * ms / 1000)
    for step, line in enumerate(here.steps(), 1):
        told, asked, utility, seconds, finished = greedy.told[step - 1]
        assert told == step and len(asked) == 4 and asked[finished].tolist() == line["clients"]
        assert seconds[finished] == pytest.approx(expected[asked][finished])
        assert seconds[~finished] == pytest.approx(expected[asked][~finished])
        assert (utility[finished] > 0).all() and np.isnan(utility[~finished]).all()
    assert len(greedy.told) == 6


def test_losses_of_samples_are_for_selectors_that_learn(stage: Staged, monkeypatch: pytest.MonkeyPatch) -> None:
    """And they change no bit of the training."""
    asked: list[bool] = []
    engine = type(stage(1).learner._engine)
    updates = engine.updates
    monkeypatch.setattr(engine, "updates", lambda *of: asked.append(of[4].utility) or updates(*of))

    class Curious(Random):
        def update(self, *told: Any) -> None: ...

    plain, curious = (stage(6).play(rounds(selector)) for selector in (Random(), Curious()))
    assert asked == [False] * 6 + [True] * 6
    assert all(torch.equal(one, other) for one, other in zip(plain, curious, strict=True))


@pytest.mark.quick(rows=1)
def test_selector_and_server_optimizer_go_on_from_a_checkpoint(stage: Staged, tmp_path: Path) -> None:
    def play(last: int) -> tuple[Tensor, list[list[int]]]:
        """Run up to a round, from the newest checkpoint that there is."""
        checkpoints = CheckpointManager(tmp_path / "checkpoint", interval=2)
        checkpoints.roles = frozenset({"serve"})
        checkpoints.resume(max(checkpoints.undamaged(), default=0))
        here = stage(8, changes={"steps": last, "checkpoints": checkpoints})
        return here.play(rounds(Greedy(), server_optimizer=FedYogi()))[-1], [line["clients"] for line in here.steps()]

    half, _ = play(4)
    resumed, clients = play(8)
    for path in (tmp_path / "checkpoint").iterdir():
        path.unlink()
    (tmp_path / "metrics.jsonl").unlink()
    whole, expected = play(8)
    assert torch.equal(resumed, whole) and not torch.equal(half, whole)
    assert clients == expected


# -- variants ------------------------------------------------------------------------------


@pytest.mark.parametrize(("make", "optimizer", "error"), [
    (FedAvg, SGD(0.02), (0.1, 1.0)),
    (Scaffold, SGD(0.02), (0, 1e-4)),
    (partial(Scaffold, clients_per_round=2), SGD(0.01, momentum=0.5), (0, 1e-4)),
    (partial(FedDyn, alpha=2.0), SGD(0.02), (0, 1e-4)),
], ids=["fedavg", "scaffold", "scaffold, 2 of 3 clients, momentum", "feddyn"])  # fmt: skip
def test_control_variates_reach_the_optimum_of_heterogeneous_quadratics(
    tmp_path: Path, make: Callable[..., FedAvg], optimizer: SGD, error: tuple[float, float]
) -> None:
    """Which is 4/3; clients alone would go to 0, 0 and 2, whose mean is 2/3."""
    here = Quadratics(tmp_path, changes={"optimizer": optimizer})
    reached = here.play(partial(make, **ALL | getattr(make, "keywords", {}), local_steps=10, weighting="uniform"))[-1]
    low, high = error
    assert here.optimum() == pytest.approx(4 / 3) and low <= abs(float(reached) - 4 / 3) <= high


@pytest.mark.parametrize("make", [partial(Scaffold), partial(FedDyn, alpha=2.0)], ids=["scaffold", "feddyn"])
def test_a_lost_variate_does_not_move_the_optimum(
    make: partial[FedAvg], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Client 2 loses its own in round 9: the server's mean is no longer that of the variates, unless all begin again."""
    lost = np.zeros(3, np.int64)

    class Forgetful(make.func):  # type: ignore[misc, name-defined]
        def train(self, row: Tensor, nodes: np.ndarray, step: int, own: dict[str, Tensor], **terms: Any) -> Any:
            if step == 9:
                lost[2] = 1
                for each in own.values():
                    each[nodes == 2] = 0.0
            return super().train(row, nodes, step, own, **terms)

    def error() -> float:
        here = Quadratics(tmp_path, changes={"optimizer": SGD(0.04), "steps": 40})
        return abs(float(here.play(partial(Forgetful, **ALL | make.keywords, local_steps=5, weighting="uniform"))[-1]) - 4 / 3)

    assert error() > 0.1
    lost[:] = 0
    monkeypatch.setattr(Link, "losses", lambda link, nodes: lost[nodes])
    assert error() < 1e-3


def test_fednova_weighs_clients_as_told_whatever_steps_they_take(tmp_path: Path) -> None:
    """1, 1 and 5 steps. One step leaves 1 - 2 lr x^2 of the way to a client's optimum y/x, so that the steps of all weigh
    it by its part of the way; FedNova divides that by their number."""
    held, steps, lr = (BATCH, BATCH, 5 * BATCH), np.array([1, 1, 5]), 0.02
    x, y = np.array(Quadratics.xy).T
    way, error = 1 - (1 - 2 * lr * x**2) ** steps, {}
    for make, weights in ((FedAvg, way), (FedNova, way / steps)):
        here = Quadratics(tmp_path, held=held, changes={"optimizer": SGD(lr)})
        [_, reached] = here.play(partial(make, **ALL, local_epochs=1.0, weighting="uniform"))
        assert float(reached) == pytest.approx((weights * y / x).sum() / weights.sum(), rel=1e-3)
        error[make] = abs(float(reached) - here.optimum())
    assert error[FedNova] < error[FedAvg] / 2


@pytest.mark.quick(rows=1)
def test_variants_that_are_fedavg(stage: Staged) -> None:
    """mu = 0 and equal numbers of local steps bit for bit; q = 0 but for rounding, with uniform weights."""
    def play(make: Callable[..., FedAvg], **how: Any) -> Tensor:
        return torch.stack(stage(4).play(partial(make, **ALL | {"local_steps": 3} | how)))

    plain, prox = play(FedAvg), play(FedProx, proximal_mu=0.5)
    assert torch.equal(play(FedProx, proximal_mu=0.0), plain) and torch.equal(play(FedNova), plain)
    assert (prox[1] - prox[0]).norm() < (plain[1] - plain[0]).norm()  # clients stay nearer
    close(play(QFedAvg, q=0.0), play(FedAvg, weighting="uniform"))


@pytest.mark.quick(rows=1)
def test_qfedavg_is_its_formula(stage: Staged) -> None:
    """With one local step, where an update is -lr times the gradient. The losses are those of whole shards."""
    here, q = stage(3), 0.7
    for step, (before, after) in enumerate(pairwise(here.play(partial(QFedAvg, **ALL, q=q, local_steps=1))), 1):
        gradients = here.gradients(before, step).double()
        model, data = here.learner.model, here.learner.data
        model.load(before)
        shards = map(here.learner.batches.shard, range(3))
        losses = torch.stack([torch.nn.functional.cross_entropy(model.module(data.train_x[each]), data.train_y[each]) for each in shards]).detach().double()
        down = q * losses ** (q - 1) * gradients.square().sum(1) + losses**q / LR
        close(after, before - ((losses**q) @ gradients / down.sum()).float())


# -- FedBuff -------------------------------------------------------------------------------


def test_fedbuff_with_equal_speeds_is_fedavg(stage: Staged) -> None:
    """Where as many work as the buffer holds."""
    how = {"selector": Random(), "local_steps": 2, "weighting": "samples"}
    buffered = stage(9).play(partial(FedBuff, buffer=4, concurrency=4, **how))
    plain = stage(9).play(partial(FedAvg, clients_per_round=4, overcommit=1.0, **how))
    assert torch.equal(torch.stack(buffered), torch.stack(plain))


@pytest.mark.quick(rows=1)
def test_fedbuff_weighs_updates_by_their_staleness(stage: Staged) -> None:
    """Nodes need 1, 1.3 and 2.7 s, and all work: node 2 answers in round 3, from the model of round 1."""
    ms = np.array([1.0, 1.3, 2.7]) * 1000 / (3 * BATCH)
    profiles = Profiles(ms, np.full(3, np.inf), np.zeros(3), np.inf)
    make = partial(FedBuff, selector=Random(), buffer=2, concurrency=3, local_steps=1, weighting="uniform")
    here = stage(3, profiles=profiles, changes={"steps": 4})
    models, lines = here.play(partial(make, max_staleness=2)), here.steps()
    names = ("clients", "staleness", "client_seconds", "clock", "stragglers")
    assert [[line[name] for name in names] for line in lines] == [
        [[0, 1], [0, 0], [1, 1.3], pytest.approx(1.3), []], [[0, 1], [0, 0], [1, 1.3], pytest.approx(2.6), []],
        [[0, 2], [0, 2], [1, 2.7], pytest.approx(3.6), []], [[0, 1], [0, 1], [1, 1.3], pytest.approx(4.6), []]]
    for step, (line, (before, after)) in enumerate(zip(lines, pairwise(models), strict=True), 1):
        weights = 1 / np.sqrt(1 + np.array(line["staleness"]))
        made_at = [step - int(stale) for stale in line["staleness"]]
        gradients = [here.gradient(models[at - 1], [node], at) for node, at in zip(line["clients"], made_at, strict=True)]
        mean = sum(w * g for w, g in zip(weights / 2, gradients, strict=True))
        close(after, before - LR * mean)
    here = stage(3, profiles=profiles, changes={"steps": 3})
    here.play(partial(make, max_staleness=1))
    assert [(line["clients"], line["stragglers"]) for line in here.steps()[-2:]] == [([0, 1], []), ([0, 1], [2])]


@pytest.mark.parametrize(("make", "expected"), [
    (partial(FedAvg, clients_per_round=1, overcommit=3.0), [([0], [2], [1], 1)]),
    (partial(FedBuff, buffer=1, concurrency=3), [([0], [], [1], 1), ([0], [], [2], 2), ([0], [], [], 3)])])
def test_slow_dropped_and_offline_clients_are_told_apart(stage: Staged, make: Callable, expected: list) -> None:
    """Node 0 needs 4 s and the others 9; node 1 leaves after 2 s, node 2 after 6, and node 3 comes much later."""
    profiles = Profiles(np.array([4, 9, 9, 9]) * 1000 / (3 * BATCH), np.full(4, np.inf), np.zeros(4), np.inf)
    there = Availability.of(np.array([0.0, 0, 0, 500]), np.array([99.0, 2, 6, 600]), np.arange(4), np.full(4, 1e3), np.arange(4))
    here = stage(4, profiles=profiles, availability=there, changes={"steps": len(expected)})
    here.play(partial(make, selector=Random(), local_steps=1))
    assert [(line["clients"], line["stragglers"], line["dropped"], line["offline"]) for line in here.steps()] == expected


# -- local differential privacy --------------------------------------------------------------


@pytest.mark.quick(rows=1)
def test_noise_and_epsilon(stage: Staged) -> None:
    rows = torch.cat([torch.full((1, 40_000), 0.5), torch.full((1, 40_000), 1e-4)])  # of norms 100 and .02
    private = Gaussian(clip=2.0, noise=0.25)
    sent = private.privatise(rows.clone(), SEED, np.array([3, 8]), 5)
    noise = sent - rows * torch.tensor([[0.02], [1.0]])
    assert noise.std(1).tolist() == pytest.approx([0.5, 0.5], rel=0.02) and abs(float(noise.mean())) < 0.01
    assert torch.equal(private.privatise(rows[1:].clone(), SEED, np.array([8]), 5)[0], sent[1])
    here = stage(3, changes={"steps": 2})
    here.play(partial(FedAvg, **ALL, local_steps=1, local_dp=private))
    assert [line["epsilon"] for line in here.steps()] == [private.epsilon(1), private.epsilon(2)]
    assert private.epsilon(0) == 0 and Gaussian(noise=0.0).epsilon(1) == math.inf


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("noise", "rounds", "delta", "epsilon"), [
    (1.0, 1, 1e-5, 9.9972561), (4.0, 10, 1e-5, 7.5112759), (0.5, 3, 1e-6, 56.1729022)])
def test_epsilon_is_that_of_an_accountant(noise: float, rounds: int, delta: float, epsilon: float) -> None:
    """PLDAccountant of dp-accounting 0.6, of Gaussians with half the noise: updates are up to 2 clip apart."""
    assert Gaussian(noise=noise, delta=delta).epsilon(rounds) == pytest.approx(epsilon, abs=1e-6)
