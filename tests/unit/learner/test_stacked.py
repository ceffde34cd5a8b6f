"""Nodes of a small MLP that are computed together get the bits that each gets alone."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from kuiper import random
from kuiper.attacks import label_flip
from kuiper.attacks.adversary import Adversary
from kuiper.data.datasets.synthetic import synthetic
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.learner.engines.builtin import Sequential
from kuiper.learner.engines.stacked import Stacked
from kuiper.learner.engines.training import LocalTraining
from kuiper.models.mlp import mlp
from kuiper.optim import SGD
from kuiper.optim.adagrad import Adagrad
from kuiper.optim.adam import Adam, AdamW
from kuiper.optim.rmsprop import RMSprop
from kuiper.tasks import Classification

NODES = np.arange(10)
SHAPES = {"digits": (64, [64], 10, 32), "odd": (33, [17, 5], 3, 16), "linear": (20, [], 2, 1), "wide": (784, [100], 10, 25)}


def learner(features: int = 64, hidden: tuple[int, ...] = (64,), classes: int = 10, batch: int = 32, **data: object) -> Learner:
    samples = replace(synthetic(1, samples=413, test_samples=10, features=features, classes=classes), **data)
    random.seed_torch(1, "initial weights")
    model = FlatModel(mlp(samples.shape, classes, hidden), Classification())
    adversary = Adversary(np.array([1, 7]), "labels", label_flip)
    return Learner(model, samples, Batches(samples, np.array_split(np.arange(413), 10), batch, 1, adversary), "sequential")


def models(one: Learner, own: bool) -> torch.Tensor:
    return one.model.theta + 0.05 * torch.randn((10, one.size) if own else one.size, generator=torch.Generator().manual_seed(2))


def bits(values: torch.Tensor | np.ndarray) -> bytes:
    return np.asarray(values).tobytes()


@pytest.mark.parametrize("own", [False, True], ids=["one model", "a model each"])
@pytest.mark.parametrize("shape", SHAPES)
def test_gradients_do_not_depend_on_the_size_of_a_block(shape: str, own: bool) -> None:
    one = learner(*SHAPES[shape])
    assert isinstance(one._engine, Stacked)
    thetas, expected = models(one, own), torch.empty(10, one.size)
    losses = Sequential(one.model, one.batches).gradients(thetas, NODES, 3, expected)
    for size in (1, 2, 3, 5, 10):
        for block in (slice(start, start + size) for start in range(0, 10, size)):
            rows, found = one.gradients(thetas[block] if own else thetas, NODES[block], 3)
            assert bits(rows) == bits(expected[block]) and bits(found) == bits(losses[block])


@pytest.mark.parametrize("optimizer", [SGD(), SGD(momentum=0.9, dampening=0.1, weight_decay=0.01), Adam(), AdamW(), Adagrad(), RMSprop()], ids=repr)
@pytest.mark.parametrize("terms", [False, True], ids=["plain", "terms"])
@pytest.mark.parametrize("shape", ["digits", "odd"])
def test_local_training_has_the_bits_of_one_node_at_a_time(shape: str, terms: bool, optimizer: SGD) -> None:
    one, results = learner(*SHAPES[shape]), []
    thetas, offsets = models(one, own=terms), 0.01 * models(one, own=True)
    for engine in (one._engine, Sequential(one.model, one.batches)):
        more = {"mu": 0.1, "offsets": offsets, "mask": offsets > 0, "state": optimizer.init(offsets)} if terms else {}
        training, rows = LocalTraining(optimizer, 0.5, utility=True, **more), torch.empty(10, one.size)
        columns = engine.updates(thetas, NODES, range(4, 13), training, rows)
        results.append([bits(each) for each in (rows, columns["loss"], columns["utility"], *(training.state or {}).values())])
    assert results[0] == results[1]


def test_a_library_that_rounds_batched_products_differently_is_not_used_for_them(monkeypatch: pytest.MonkeyPatch) -> None:
    one = learner()
    thetas, expected = models(one, own=True), torch.empty(10, one.size)
    Sequential(one.model, one.batches).gradients(thetas, NODES, 1, expected)
    monkeypatch.setattr(torch, "bmm", lambda left, right: (left.double() @ right.double()).float())
    assert bits(one.gradients(thetas, NODES, 1)[0]) == bits(expected)


@pytest.mark.parametrize("value", [float("nan"), float("inf"), 1e30])
def test_a_diverged_node_does_not_affect_the_others(value: float) -> None:
    one = learner()
    thetas, expected = models(one, own=True), torch.empty(10, one.size)
    thetas[4, ::7] = value
    Sequential(one.model, one.batches).gradients(thetas, NODES, 1, expected)
    torch.testing.assert_close(one.gradients(thetas, NODES, 1)[0], expected, rtol=0, atol=0, equal_nan=True)


def test_large_models_and_soft_labels_are_computed_one_node_at_a_time() -> None:
    assert learner().chunk_size >= 10
    assert learner(784, (1000,)).chunk_size == learner(train_y=torch.rand(413, 10).softmax(1), test_y=torch.rand(10, 10).softmax(1)).chunk_size == 1


@pytest.mark.parametrize("count", [1, 3])
def test_batches_drawn_in_advance_follow_the_permutation_of_each_epoch(count: int) -> None:
    one = learner()
    shards = np.split(np.arange(413), [1, 4, 15, 47, 147])
    batches, nodes = Batches(one.data, shards, 32, 5, one.batches.adversary), np.arange(6)
    epochs = [[shard[random.permutation(5, "batch", node, epoch, len(shard))] for epoch in range(1 + 32 * 70 // len(shard))] for node, shard in enumerate(shards)]
    expected = np.array([np.concatenate(each)[: 32 * 70] for each in epochs])
    for number in (*range(1, 60, count), 59, 2, 3, 66):
        assert np.array_equal(batches.indices(nodes, number, count), expected[:, 32 * (number - 1) : 32 * (number - 1 + count)])


def test_random_small_shapes_have_the_bits_of_one_node_at_a_time() -> None:
    """BLAS rounds narrow products differently at other addresses, such as those of a walk's later batches."""
    generator, differing = np.random.default_rng(0), []
    for features, hidden, classes, batch, count in generator.integers(2, [21, 13, 7, 13, 11], (100, 5)).tolist():
        one, results = learner(features, (hidden,), classes, batch), []
        theta, thetas = models(one, own=False), models(one, own=True)[:count]
        for engine in (one._engine, Sequential(one.model, one.batches)):
            gradients, updates = torch.empty(2, count, one.size)
            losses = engine.gradients(theta, NODES[:count], 2, gradients)
            columns = engine.updates(thetas, NODES[:count], range(1, 5), LocalTraining(SGD()), updates)
            results.append([bits(each) for each in (gradients, losses, updates, columns["loss"])])
        if results[0] != results[1]:
            differing.append((features, hidden, classes, batch, count))
    assert not differing
