"""Workers share BatchNorm's re-estimation and a single test batch, with the bits of a plain loop, or leave them alone."""

import copy
import sys
from contextlib import contextmanager, redirect_stdout

import pytest
import torch
from torch import nn
from torch.nn import functional as F

from kuiper.data.datasets.synthetic import synthetic
from kuiper.learner.evaluation.batch_pass import VERIFIED
from kuiper.learner.pool.pool import Pool
from kuiper.learner.task_context import TaskContext
from kuiper.optim import SGD
from tests.support.learners import NODES, learner, points

DATA = synthetic(1, samples=1203, test_samples=297, features=16, classes=4)
STATISTICS, SLICES = "BatchNorm statistics", "slices of a test batch"


class Net(nn.Module):
    def __init__(self, middle):
        super().__init__()
        self.body, self.head, self.conv = nn.Linear(16, 16), nn.Linear(16, 4), nn.Conv2d(4, 4, 3, padding=1)
        self.norm, self.other, self.planes = nn.BatchNorm1d(16), nn.BatchNorm1d(16, momentum=None), nn.BatchNorm2d(4)
        self.middle, self.calls = middle, 0

    def forward(self, x):
        return self.head(self.middle(self, self.norm(self.body(x))).relu())


def counting(net, x):
    net.calls += 1
    return x / net.calls


MODELS = {
    "dropout and momentum None": (lambda net, x: net.other(F.dropout(x, 0.5, net.training)), {STATISTICS, SLICES}),
    "a layer called twice": (lambda net, x: net.norm(x.relu()), {STATISTICS, SLICES}),
    "convolution": (lambda net, x: net.planes(net.conv(x.view(-1, 4, 2, 2))).flatten(1), {STATISTICS, SLICES}),
    "a layer for some batches": (lambda net, x: net.other(x) if x[0, 0] > x[1, 0] else x, {STATISTICS}),
    "centred by the batch": (lambda net, x: x - x.mean(0), {STATISTICS}),
    "softmax over the batch": (lambda net, x: x.softmax(0), {STATISTICS}),
    "statistics of the batch": (lambda net, x: F.batch_norm(x, None, None, training=True), {STATISTICS}),
    "scaled by the batch size": (lambda net, x: x / len(x), {STATISTICS}),
    "depends on the batch only later": (lambda net, x: x / x.max().clamp(min=1e3), {STATISTICS}),
    "prints": (lambda net, x: print("called") or x, {STATISTICS}),
    "reads running statistics": (lambda net, x: net.other(x + net.norm.running_var), {SLICES}),
    "bypasses hooks": (lambda net, x: net.other.forward(x), {SLICES}),
    "strided inputs": (lambda net, x: net.other(x.t().contiguous().t()), set()),
    "dropout in eval mode": (lambda net, x: net.other(F.dropout(x)), set()),
    "counts its calls": (counting, set()),
}


class RecordingPool(Pool):
    def attempt(self, kind, tasks):
        results = super().attempt(kind, tasks)
        self.shared |= {kind} if results else set()
        return results


@contextmanager
def pooled(module, processes, **how):
    ours = learner(module, DATA, **how)
    pool = ours.model.pool = RecordingPool(TaskContext(ours, SGD(), (), set(sys.modules), None), lambda *_: processes, True, lambda _: None)
    pool.shared = set()
    try:
        yield ours
    finally:
        pool.close()


@pytest.mark.parametrize("name", MODELS)
def test_scores_statistics_and_output_are_those_of_one_process(name, capfd):
    middle, shared = MODELS[name]
    alone = learner(Net(middle), DATA)
    with open(1, "w", closefd=False) as stdout, redirect_stdout(stdout), pooled(Net(middle), 2) as ours:
        for theta in points(ours.size, 3):
            results = [(each.evaluate(theta), sys.stdout.flush(), capfd.readouterr().out) for each in (ours, alone)]
            assert results[0] == results[1]
            assert all(map(torch.equal, ours.model.module.buffers(), alone.model.module.buffers()))
        assert (STATISTICS in ours.model.pool.shared) == (STATISTICS in shared)
        assert any(VERIFIED[ours.model].values()) == (SLICES in shared)


@pytest.mark.parametrize("processes, size", [(3, None), (4, 250)])
@torch.no_grad()
def test_statistics_and_scores_are_those_of_a_plain_loop(processes, size):
    with pooled(Net(MODELS["a layer called twice"][0]), processes, eval_batch_size=size) as ours:
        scores = [ours.evaluate(theta) for theta in points(ours.size, 3)][-1]
        assert ours.model.pool.shared == {STATISTICS, SLICES} and all(VERIFIED[ours.model].values())
    plain = copy.deepcopy(ours.model.module)
    torch.optim.swa_utils.update_bn([DATA.train_x[batch] for batch in ours.trusted], plain)
    assert all(map(torch.equal, plain.buffers(), ours.model.module.buffers()))
    assert scores["loss"] == pytest.approx(float(F.cross_entropy(plain(DATA.test_x), DATA.test_y)), rel=1e-6)


def test_a_model_that_begins_to_depend_on_the_batch_gets_whole_batches_again():
    alone = learner(Net(lambda net, x: x.softmax(0)), DATA)
    with pooled(Net(lambda net, x: x.softmax(1)), 2) as ours:
        for theta in points(ours.size, 2):
            ours.evaluate(theta)
        assert any(VERIFIED[ours.model].values())
        ours.model.module.middle = alone.model.module.middle
        assert ours.evaluate(theta) == alone.evaluate(theta)


def test_saving_reuses_the_statistics_only_of_the_model_that_was_just_evaluated():
    ours, fresh, calls = *(learner(Net(lambda net, x: x), DATA) for _ in range(2)), []
    theta, other = points(ours.size, 2)
    expected = fresh.state(theta)
    ours.model.module.register_forward_hook(lambda *_: calls.append(1))
    for evaluated, then, passes in [(theta, lambda: None, 0), (other, lambda: None, 5), (other, lambda: ours.model.load(theta), 5),
                                    (theta, lambda: ours.gradients(theta, NODES, 1), 5)]:
        ours.evaluate(evaluated)
        then()
        calls.clear()
        assert all(map(torch.equal, ours.state(theta).values(), expected.values())) and len(calls) == passes
