"""Scoring on the cores of KUIPER_SCORE_THREADS."""

import threading

import pytest
import torch
from torch import nn

from kuiper.errors import SpecError
from kuiper.learner.evaluation.score_threads import VARIABLE
from tests.support.learners import DATA, NODES, learner
from tests.support.node_scores import scores_at


def layers() -> list[nn.Module]:
    torch.manual_seed(0)
    return [nn.Linear(6, 9), nn.BatchNorm1d(9), nn.ReLU(), nn.Dropout(), nn.Linear(9, DATA.classes)]


def test_batches_are_scored_at_once_with_the_same_bits(monkeypatch: pytest.MonkeyPatch) -> None:
    made = learner(nn.Sequential(*layers()), eval_batch_size=10)
    made.by_class = ["confusion"]
    theta = made.model.theta.clone()
    expected, of_nodes = made.evaluate(theta), scores_at(made, theta, NODES)
    monkeypatch.setenv(VARIABLE, str(3 * torch.get_num_threads()))
    assert scores_at(made, theta, NODES) == of_nodes

    three, seen, relu = threading.Barrier(3, timeout=60), set(), nn.functional.relu

    def meeting(x: torch.Tensor, inplace: bool) -> torch.Tensor:
        seen.add((made.model.module[1].training, torch.get_num_threads(), torch.is_grad_enabled()))
        if not made.model.module[1].training:  # 60 test samples are 6 batches
            three.wait()
        return relu(x)

    monkeypatch.setattr(nn.functional, "relu", meeting)
    found = made.evaluate(theta)
    assert (found.pop("confusion") == expected.pop("confusion")).all() and found == expected
    assert seen == {(training, torch.get_num_threads(), False) for training in (True, False)}


class Own(nn.Sequential):
    """A user's class."""


@pytest.mark.parametrize("kind", ["class", "hook"])
def test_users_code_is_not_shared_by_threads_and_batchnorm_keeps_its_threads(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    module, threads, seen, relu = (Own if kind == "class" else nn.Sequential)(*layers()), torch.get_num_threads(), set(), nn.functional.relu
    if kind == "hook":
        module[0].register_forward_hook(lambda *_: None)
    made = learner(module, eval_batch_size=10)
    theta = made.model.theta.clone()
    expected = made.evaluate(theta)

    def noting(x: torch.Tensor, inplace: bool) -> torch.Tensor:
        seen.add((module[1].training, torch.get_num_threads(), threading.current_thread()))
        return relu(x)

    monkeypatch.setattr(nn.functional, "relu", noting)
    monkeypatch.setenv(VARIABLE, str(2 * threads))
    assert made.evaluate(theta) == pytest.approx(expected)
    scores_at(made, theta, NODES)
    assert seen == {(True, threads, threading.current_thread()), (False, 2 * threads, threading.current_thread())}
    assert torch.get_num_threads() == threads


@pytest.mark.parametrize("value", ["0", "-2", "many"])
def test_a_bad_value_is_refused(value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    made = learner(nn.Sequential(*layers()))
    monkeypatch.setenv(VARIABLE, value)
    with pytest.raises(SpecError, match=f"{VARIABLE}: is '{value}'"):
        made.evaluate(made.model.theta.clone())
