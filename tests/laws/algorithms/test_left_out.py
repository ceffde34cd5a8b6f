"""`on_nan: drop` among peers: what is not finite is in no mean and no mixture, worked out by hand."""

import asyncio
import math
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from kuiper.algorithms.gossip import Block
from kuiper.algorithms.non_finite import NonFinitePolicy
from kuiper.algorithms.synchronous import AllReduce
from kuiper.attacks import nan
from kuiper.attacks.adversary import Adversary
from kuiper.errors import JobFailed
from kuiper.learner.step import Step
from kuiper.link import Gathered, Received
from kuiper.link.clock import WallClock
from kuiper.optim import SGD
from kuiper.record import Recorder
from kuiper.topology import Exchange, Mixing
from tests.support.recorded import of, play

NAN, INF = math.nan, math.inf


def scores(folder: Path, rows: list[tuple[float, float]], make: object, **changes: object) -> float:
    """|x| of the model after one step of lr 1, of nodes 0 to 3 of which none attacks."""
    nobody = {"byzantine": np.empty(0, np.int64), **changes}
    return of(play(folder, rows, make, on_nan="drop", **nobody), "evaluation")[-1]["top_1"] / 10


@pytest.mark.parametrize(("rows", "mean"), [
    ([(1.0, 0.0), (NAN, 5.0), (3.0, 12.0), (8.0, 1.0)], 4),
    ([(1.0, INF), (6.0, 0.0), (6.0, 0.0), (NAN, NAN)], 6),
    ([(1.0, 0.0), (2.0, 0.0), (3.0, 0.0), (6.0, 0.0)], 3),
])  # fmt: skip
def test_an_all_reduce_is_the_mean_over_those_that_remain(tmp_path: Path, rows: list, mean: float) -> None:
    assert scores(tmp_path, rows, AllReduce) == pytest.approx(mean)


def test_what_overflows_on_its_way_is_left_out(tmp_path: Path) -> None:
    rows = [(1.0, 0.0), (70_000.0, 0.0), (3.0, 0.0), (5.0, 0.0)]
    assert scores(tmp_path, rows, AllReduce, row_dtype=torch.float16) == pytest.approx(3)


def test_a_row_that_an_attacker_spoils_is_left_out() -> None:
    from kuiper.link.build import local_links
    from kuiper.link.clock import WallClock

    _, block = local_links(3, Adversary(np.array([1]), "rows", nan), WallClock())
    rows = torch.tensor([[1.0], [2.0], [6.0]])
    mean = partial(block.reduce, 1, block.nodes, rows, torch.float32)
    assert asyncio.run(mean(finite=True)).tolist() == [3.5]
    assert asyncio.run(mean()).isnan().all()


def test_nothing_left_ends_the_job(tmp_path: Path) -> None:
    with pytest.raises(ExceptionGroup) as failed:
        scores(tmp_path, [(NAN, 0.0)] * 4, AllReduce)
    assert failed.group_contains(JobFailed, match="step 1: NaN or Inf from all 4 nodes")


def block(recorder: Recorder, learner: object = None) -> Block:
    """Nodes 0 to 2 of a method with lr 1, momentum 0.5 and weight decay 1."""
    job = SimpleNamespace(optimizer=SGD(1.0, momentum=0.5, weight_decay=1.0), recorder=recorder, learner=learner, theta=torch.zeros(1), nodes=np.arange(4), in_process=True)
    method = SimpleNamespace(job=job, rounds=None, policy=NonFinitePolicy("drop", recorder), lr_scale=lambda step: 1.0)
    link = SimpleNamespace(clock=WallClock(), nodes=np.arange(3), charge=lambda samples: None)
    return Block(method, link, {"momentum": torch.tensor([[4.0], [3.0], [0.0]])})


def test_a_peer_without_a_gradient_stays_where_it_is(tmp_path: Path) -> None:
    """Node 0 steps by 2 + 1 + 0.5 * 4, node 1 keeps its model and its momentum."""
    rows = torch.tensor([[2.0], [NAN], [0.0]])
    learner = SimpleNamespace(gradients=lambda x, nodes, batch: (rows, np.zeros(3)), batch_size=1, model=SimpleNamespace(step=Step()))
    with Recorder(tmp_path, "ps") as recorder:
        peers = block(recorder, learner)
        moved = peers.descended(torch.tensor([[1.0], [7.0], [0.0]]))
    assert moved.tolist() == [[-4.0], [7.0], [0.0]]
    assert peers.optimizer_state["momentum"].tolist() == [[5.0], [3.0], [0.0]]


@pytest.mark.quick
def test_a_model_that_is_not_finite_is_mixed_into_no_other(tmp_path: Path) -> None:
    """Node 0 hears node 3, which is NaN; 1 hears 2, 12 above it; 2 hears 0, 3 below it, and 3."""
    nodes = np.arange(4)
    models = torch.tensor([[0.0], [-9.0], [3.0], [NAN]])
    exchange = Exchange.of(np.array([0, 1, 2, 2]), np.array([3, 2, 0, 3]))
    with Recorder(tmp_path, "ps") as recorder:
        drop, stop = (NonFinitePolicy(policy, recorder) for policy in ("drop", "stop"))
        heard = drop.received(1, Received(Gathered(nodes, models), exchange), nodes[:3])
        with pytest.raises(JobFailed, match=r"step 1: NaN or Inf from nodes \[3\]"):
            stop.received(1, Received(Gathered(nodes, models), exchange), nodes[:3])
        unheard = Received(Gathered(nodes, models), exchange)
        assert stop.received(1, unheard, nodes[1:2]) is unheard  # node 1 does not ask node 3
        change = block(recorder).weighted_differences(models[:3], heard, Mixing(exchange, np.full(4, 0.5)))
    assert change.flatten().tolist() == [0.0, 6.0, -1.5]
