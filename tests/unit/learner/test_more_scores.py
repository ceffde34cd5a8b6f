"""Scores by class and over nodes: known answers, and a bounded cost."""

import math

import numpy as np
import pytest
import torch
from torch import nn

from kuiper._base.score import ACCURACY, PERPLEXITY
from kuiper.attacks.adversary import Adversary
from kuiper.data import Dataset
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.tasks import Classification
from tests.support.node_scores import scores_at


def learner(truth: list[int], taken_for: list[int], shards: list[np.ndarray], classes: int = 3) -> Learner:
    """Its model puts out its inputs, which stand for the classes `taken_for`; training and test set are equal."""
    x, y = torch.eye(classes)[taken_for], torch.tensor(truth)
    identity = nn.Linear(classes, classes, bias=False)
    identity.weight.data = torch.eye(classes)
    data = Dataset(x, y, x, y, classes)
    return Learner(FlatModel(identity, Classification()), data, Batches(data, shards, 2, 1, Adversary(np.empty(0, np.int64))),
                   "sequential")


def test_known_answers() -> None:
    made = learner([0, 0, 0, 0, 1, 1], [0, 0, 0, 1, 1, 0], [np.array([0, 1]), np.array([2, 3]), np.array([4, 5, 3, 1])])
    theta = made.model.theta.clone()
    assert "confusion" not in made.evaluate(theta)
    made.by_class = ["confusion", "per_class"]
    scores = made.evaluate(theta)
    assert scores["confusion"].tolist() == [[3, 1, 0], [1, 1, 0], [0, 0, 0]]
    assert scores["per_class"][:2].tolist() == [75.0, 50.0] and math.isnan(scores["per_class"][2])
    assert scores_at(made, theta, np.arange(3)) == ("train", [100.0, 50.0, 50.0])
    assert scores_at(made, theta, np.array([2])) == ("train", [50.0])


def test_the_spread_over_nodes() -> None:
    values = [90.0] * 8 + [50.0] * 7 + [30.0, 10.0]
    spread = ACCURACY.spread(values)
    assert spread == {"nodes_mean": pytest.approx(np.mean(values)), "nodes_std": pytest.approx(np.std(values)),
                      "nodes_worst": 10.0, "nodes_worst_decile": 20.0, "nodes_scored": 17}
    assert PERPLEXITY.spread(values)["nodes_worst_decile"] == 90.0
    assert all(math.isnan(value) for name, value in ACCURACY.spread([1.0, math.nan]).items() if name != "nodes_scored")


def test_every_test_sample_of_a_large_client_is_scored() -> None:
    clients = torch.tensor([0] * 97 + [1, 2, 3])
    x, y = torch.eye(2)[[0] * 37 + [1] * 63], torch.zeros(100, dtype=torch.int64)
    made = learner([0] * 100, [0] * 100, [np.flatnonzero(clients == client) for client in range(4)], 2)
    made.data = made.batches.data = Dataset(x, y, x, y, 2, train_clients=clients, test_clients=clients)
    part, scores = scores_at(made, made.model.theta.clone(), np.arange(4))
    assert part == "test" and scores == pytest.approx([100 * 37 / 97, 0, 0, 0])


def test_many_nodes_are_scored_by_a_sample_of_them() -> None:
    nodes, each = 10_000, 30
    truth = np.repeat(np.arange(nodes) % 3, each)
    made = learner(truth.tolist(), truth.tolist(), np.split(np.arange(nodes * each), nodes))
    calls: list[int] = []
    made.model.module.register_forward_hook(lambda module, inputs, outputs: calls.append(len(outputs)))
    theta = made.model.theta.clone()
    made.data = made.batches.data = Dataset(made.data.train_x, made.data.train_y, made.data.test_x[:100], made.data.test_y[:100], 3)
    assert scores_at(made, theta, np.arange(nodes)) == ("train", [100.0] * 200)
    assert sum(calls) == 200 * 20
