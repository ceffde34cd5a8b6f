"""Double momentum over the local link: a trajectory written out, nodes that are left out, and the virtual clock."""

from functools import partial
from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest
import torch

from kuiper.algorithms.synchronous import ParameterServer
from kuiper.attacks import sign_flip
from kuiper.attacks.adversary import Adversary
from kuiper.devices.profiles import Profiles
from kuiper.optim import SGD, Optimizer
from kuiper.optim.anytime import Anytime
from kuiper.optim.worker_momentum import Mu2, Storm
from tests.support.stage import BATCH, LR, STEPS, Normalised, Stage, close


@pytest.mark.quick
def test_mu2_is_its_box_and_evaluates_the_query_point(tmp_path: Path) -> None:
    """w <- w - lr mean d, x <- (1 - gamma) x + gamma w, each d corrected on one batch; node 2 sends -d."""
    here = Stage(tmp_path, 3, Adversary(np.array([2]), "rows", sign_flip), changes={"optimizer": Anytime(LR)})
    trajectory = here.play(partial(ParameterServer, worker_momentum=Mu2()))
    x = w = before = here.job.theta
    momentum = torch.zeros(3, here.learner.size)
    for t, reached in enumerate(trajectory[1:], 1):
        beta, gamma = round(1 / t, 3), round(2 / (t + 1), 3)
        momentum = here.gradients(x, t) + (1 - beta) * (momentum - here.gradients(before, t))
        w = w - LR * (momentum[0] + momentum[1] - momentum[2]) / 3
        before, x = x, (1 - gamma) * x + gamma * w
        close(reached, x)
    assert len(trajectory) == STEPS + 1


def test_a_node_that_was_left_out_corrects_its_last_row(tmp_path: Path) -> None:
    """A quorum of two; who is fastest changes with each step, as ties are drawn. A row costs two gradients."""
    profiles = Profiles(np.ones(4), np.full(4, np.inf), np.zeros(4), np.inf)
    here = Stage(tmp_path, 4, profiles=profiles, changes={"f": 2, "quorum": 2})
    trajectory, beta = here.play(partial(ParameterServer, worker_momentum=Storm(beta=0.2))), 0.2
    computed, last = iter(here.learner.trained), {}
    for step, (theta, reached) in enumerate(pairwise(trajectory), 1):
        nodes, rows = next(computed), []
        if again := [node for node in nodes if node in last]:
            assert next(computed) == again
        for node in nodes:
            row = here.gradient(theta, [node], step)
            if node in last:
                point, momentum = last[node]
                row = row + (1 - beta) * (momentum - here.gradient(point, [node], step))
            last[node] = theta, row
            rows.append(row)
        close(reached, theta - LR * (rows[0] + rows[1]) / 2)
    assert len(last) > 2, "the same two each time: nobody was left out"
    assert here.steps()[-1]["clock"] == pytest.approx(STEPS * 3 * 2 * BATCH / 1000)


@pytest.mark.parametrize("optimizer", [SGD(LR), Anytime(LR, radius=5.0)], ids=["sgd", "anytime"])
def test_statistics_stay_those_of_the_new_model(tmp_path: Path, optimizer: Optimizer) -> None:
    here = Normalised(tmp_path, 4, changes={"optimizer": optimizer})
    trajectory = here.play(partial(ParameterServer, worker_momentum=Mu2(clip=1.0)))
    for step, (before, after) in enumerate(pairwise(trajectory), 1):
        close(after[-12:], here.each(before, step).mean(0))
