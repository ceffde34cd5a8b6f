"""LEARN, and all-gather with a rule, over the local link."""

from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import Tensor

from kuiper.aggregation import make
from kuiper.algorithms.byzantine import Collectives, Learn
from kuiper.algorithms.synchronous import AllReduce
from kuiper.attacks.adversary import Adversary
from kuiper.devices.profiles import Profiles
from kuiper.optim import SGD
from tests.support.stage import SEED, STEPS, Stage, close

N = 4


def staged(folder: Path, **changes: object) -> Stage:
    folder.mkdir(exist_ok=True)
    return Stage(folder, N, changes={"optimizer": SGD(0.3, momentum=0.9), **changes})


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("algorithm", [partial(Learn, non_iid=True), Learn, Collectives])
@pytest.mark.parametrize("asynchronous", [False, True])
def test_with_the_average_and_f_0_it_is_an_all_reduce(tmp_path: Path, algorithm: partial, asynchronous: bool) -> None:
    expected = staged(tmp_path / "a").play(AllReduce)
    models = staged(tmp_path / "b").play_peers(partial(algorithm, asynchronous=asynchronous))
    assert len(models) == len(expected) == STEPS + 1
    for peers, theta in zip(models, expected, strict=True):
        close(peers, theta.expand(N, -1))


def test_contraction_rounds_grow_with_the_step(tmp_path: Path) -> None:
    """ceil(log2(step + 1)) aggregates of every node travel to the N - 1 others, beside gradients, models and theirs."""
    here = staged(tmp_path / "a")
    here.play(partial(Learn, non_iid=True))
    d, head, node, loss = 4 * here.learner.size, 32, 4, 8
    row, edges = head + node + d, N * (N - 1)
    rounds = [1, 2, 2, 3, 3, 3]
    # requests and their answers, aggregates, models; nobody sends to itself
    assert [line["bytes_out"] for line in here.steps()] == [edges * (3 * row + loss + count * row) for count in rounds]


def test_each_node_asks_at_its_own_model(tmp_path: Path) -> None:
    """Nodes that wait for two rows each differ: whoever asks, the gradients are those of its model."""
    here = staged(tmp_path / "a", quorum=3)
    rng = np.random.default_rng(1)
    here.profiles = Profiles(rng.uniform(1, 9, N), rng.uniform(50, 90, N), np.zeros(N), np.inf)
    asked: dict[int, list[Tensor]] = {}
    gradients = here.learner.gradients

    def watched(thetas: Tensor, nodes: np.ndarray, batch: int) -> tuple[Tensor, np.ndarray]:
        asked.setdefault(batch, []).append(thetas.clone())
        return gradients(thetas, nodes, batch)

    here.learner.gradients = watched
    models = here.play_peers(Learn)
    assert (models[1] - models[1][0]).norm() > 1e-4, "the nodes do not differ"
    for step in range(1, STEPS + 1):
        assert torch.equal(torch.stack(asked[step]), models[step - 1])


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("algorithm", [Learn, Collectives])
def test_f_liars_do_not_leave_the_honest_hull(tmp_path: Path, algorithm: type) -> None:
    """One step with the median from equal models: every honest node's step is within those of honest gradients."""
    def far(rows: Tensor) -> Tensor:
        return rows * -100

    here = Stage(tmp_path, N, adversary=Adversary(np.array([2]), "rows", far, SEED),
                 changes={"rule": make("median", f=1), "steps": 1, "averages": False})
    start, after = here.play(partial(algorithm, asynchronous=False))[0], here.learner.evaluated[1:4]
    honest = start - 0.3 * torch.stack([here.gradient(start, [node], 1) for node in (0, 1, 3)])
    for model in after:
        assert (model <= honest.max(0).values + 1e-6).all() and (model >= honest.min(0).values - 1e-6).all()
