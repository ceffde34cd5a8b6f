"""Large models take paths of their own: gradients are streamed, and steps are taken in place and in pieces.

Most tests lower the threshold, so that a small model takes these paths in many ragged pieces, and compare the run with
one on the ordinary path. `tests/reference` compares that path with independent implementations.
"""

import copy
import gc

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.checkpoint import checkpoint

from kuiper import optim, registry
from kuiper._base.memory import buffers, pieces
from kuiper.algorithms.synchronous import ParameterServer
from kuiper.errors import JobFailed
from kuiper.learner import FlatModel
from kuiper.optim.adagrad import Adagrad
from kuiper.optim.adam import Adam, AdamW
from kuiper.optim.anytime import Anytime
from kuiper.optim.in_place import is_elementwise, step_in_place
from kuiper.optim.layout import to_flat
from kuiper.optim.model_optimizer import ModelOptimizer
from kuiper.optim.rmsprop import RMSprop
from kuiper.optim.torch_optimizer import TorchOptimizer
from kuiper.runtime.build_steps import Build
from tests.reference.simulation import Simulation


def lower_threshold(monkeypatch):
    monkeypatch.setattr(pieces, "LARGE", 16)
    monkeypatch.setattr(pieces, "PIECE", 28)


@pytest.fixture
def large(monkeypatch):
    lower_threshold(monkeypatch)


MOMENTUM = {"sgd": {"lr": 0.1, "momentum": 0.9, "weight_decay": 0.01}}
BASE = {"algorithm": "parameter_server", "model": {"mlp": {"hidden": [9], "norm": "batch"}}, "optimizer": MOMENTUM, "steps": 3}
"""BatchNorm keeps the model on autograd, whose products are the same on both paths."""
ROUNDS = {"steps": None, "rounds": 3}


def federated(name="fedavg", **options):
    return ROUNDS | {"algorithm": {name: {"clients_per_round": 4, **options}}}


PLAIN = {"optimizer": {"sgd": {"lr": 0.1}}}
PERSONAL = {"client_holdout": 0.25, "buffers": "aggregate", "scores": ["client_models"]}
CASES = {
    "average": {},
    "average of a quorum": {"quorum": 5, "clock": "virtual", "devices": "lognormal"},
    "average of clipped gradients": {"worker_momentum": {"none": {"clip": 0.1}}},
    "average with statistics": {"buffers": "aggregate", "optimizer": "adam"},
    "average under attack": {"num_byzantine": 2, "attack": "sign_flip"},
    "average in bfloat16": {"row_dtype": "bfloat16"},
    "average, clipped, with flags": {"clip_grad_norm": 0.1, "unused_parameters": "skip"},
    "average with accumulation": {"grad_accumulation": 2, "clip_grad_norm": 0.1},
    "median": {"aggregator": "median", "num_byzantine": 2, "attack": "alie"},
    "momentum of a quorum": {"worker_momentum": "damped", "quorum": 5, "clock": "virtual", "devices": "lognormal"},
    "momentum of honest workers, with statistics": {
        "worker_momentum": {"undamped": {"honest_only": True}}, "buffers": "aggregate", "num_byzantine": 2, "attack": "sign_flip",
    },
    "all_reduce with statistics": {"algorithm": "all_reduce", "buffers": "aggregate", "optimizer": "adamw"},
    "all_reduce, dropping": {"algorithm": "all_reduce", "on_nan": "drop"},
    "all_reduce, compressed": {"algorithm": "all_reduce", "compressor": "top_k"},
    **{f"all_reduce, {name}": {"algorithm": "all_reduce", "compressor": name, "buffers": "aggregate"}
       for name in ("qsgd", "random_k", "sign_norm")},
    "all_reduce, bfloat16": {"algorithm": "all_reduce", "compressor": "bfloat16", "buffers": "aggregate", "num_workers": 2},
    **{f"all_reduce, {name}": {"algorithm": "all_reduce", "compressor": {name: {"rank": 1}}, "buffers": "aggregate", **attack}
       for name, attack in (("power_sgd", {"num_byzantine": 2, "attack": "sign_flip"}), ("power_sgd_all_reduce", {}))},
    "all_reduce, compressed, under attack": {
        "algorithm": "all_reduce", "compressor": "top_k", "num_byzantine": 2, "attack": "sign_flip",
    },
    "all_reduce in float16": {"algorithm": "all_reduce", "row_dtype": "float16"},
    "average, compressed": {"compressor": "sign_norm"},
    "one local step": federated(local_steps=1),
    "two local steps": federated(local_steps=2) | {"optimizer": "adam", "server_optimizer": "fedadam"},
    "four local steps with statistics": federated(local_steps=4) | {"buffers": "aggregate", "selector": "oort"},
    "adapt then combine": {"algorithm": {"d_psgd": {"order": "adapt_then_combine", "momentum": "mixed"}}, "topology": "ring"},
    "unequal weights, local statistics": {"algorithm": "d_psgd", "topology": "star", "buffers": "local"},
    "gossip under attack": {"algorithm": "d_psgd", "topology": "ring", "num_byzantine": 1, "attack": "ipm"},
    "robust gossip under attack": {"algorithm": "robust_gossip", "aggregator": "median", "num_byzantine": 1, "attack": "ipm"},
    "robust gossip, local statistics": {"algorithm": "robust_gossip", "aggregator": "median", "topology": "ring", "buffers": "local"},
    "gossip in float16": {"algorithm": {"d_psgd": {"period": 2}}, "topology": "ring", "row_dtype": "float16"},
    "relay_sgd": {"algorithm": "relay_sgd", "topology": "chain"},
    "fedbuff": ROUNDS | {"algorithm": {"fedbuff": {"concurrency": 5, "buffer": 2, "local_steps": 2}}},
    "fednova": federated("fednova", local_epochs=0.5),
    **{name: federated(name, local_steps=2) | PLAIN for name in ("scaffold", "feddyn", "fedprox", "qfedavg")},
    **{name: federated(name, local_steps=2) | PERSONAL for name in ("fedper", "fedbn", "ditto", "local_only")},
    **{name: {"algorithm": name} | PLAIN for name in ("d2", "quasi_global")},
    **{name: {"algorithm": name, "compressor": "none"} for name in ("choco", "deep_squeeze")},
    "diloco": {"algorithm": {"diloco": {"local_steps": 2}}},
}
CASES |= {name: {"algorithm": name} for name in registry.table("algorithm").keys() - {*CASES, "parameter_server", "fedavg"}}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", sorted(CASES))
def test_a_run_is_bitwise_identical_on_both_paths(name, tmp_path, monkeypatch):
    conf = BASE | CASES[name]
    whole = Simulation(tmp_path / "whole", conf)
    lower_threshold(monkeypatch)
    in_pieces = Simulation(tmp_path / "pieces", conf)
    assert not np.array_equal(whole.evaluated[0], whole.evaluated[-1])
    np.testing.assert_array_equal(in_pieces.evaluated, whole.evaluated)
    for kind, keys in (("step", ("loss", "bytes_in", "bytes_out", "rows", "late")), ("evaluation", ("digest",))):
        found, expected = ([[line.get(key) for key in keys] for line in run.events(kind)] for run in (in_pieces, whole))
        assert found == expected


@pytest.mark.parametrize("name", ["average", "all_reduce with statistics", "all_reduce, compressed", "all_reduce, power_sgd_all_reduce",
                                  "adapt then combine", "scaffold"])
def test_a_resumed_run_is_bitwise_identical(name, tmp_path, large):
    conf = BASE | CASES[name] | {"checkpoint_interval": 1}
    whole = Simulation(tmp_path, conf)
    for step in (2, 3):
        (tmp_path / "ps" / "checkpoint" / f"{step}.checkpoint").unlink(missing_ok=True)
    resumed = Simulation(tmp_path, conf, resume=True)
    assert len(resumed.evaluated) < len(whole.evaluated)
    np.testing.assert_array_equal(resumed.evaluated[-1], whole.evaluated[-1])


def test_averaging_never_holds_the_gradients_of_all_workers(tmp_path, large, monkeypatch):
    sizes, take = [], buffers._take
    monkeypatch.setattr(buffers, "_take", lambda size: sizes.append(size) or take(size))
    run = Simulation(tmp_path, BASE)
    assert max(sizes) == 8 * run.learner.size  # one float64 sum


def test_a_subclass_of_the_parameter_server_gets_every_gradient(tmp_path, large, monkeypatch):
    shapes = []

    class Watching(ParameterServer):
        def aggregating(self, server, answers):
            shapes.append(answers.rows.shape)
            return super().aggregating(server, answers)

    monkeypatch.setattr(Build, "algorithm", lambda self, records: Watching(self.job, records=records))
    run = Simulation(tmp_path, BASE)
    assert shapes == [(7, run.learner.size)] * 3


SLICES = {"weight": (0, torch.Size([10, 9])), "bias": (90, torch.Size([10]))}
OPTIMIZERS = {
    "sgd": optim.SGD(0.1, momentum=0.9, dampening=0.3, weight_decay=0.1),
    "nesterov": optim.SGD(0.1, momentum=0.9, nesterov=True),
    "adam": Adam(weight_decay=0.1),
    "adamw": AdamW(),
    "adagrad": Adagrad(initial=0.1),
    "rmsprop": RMSprop(momentum=0.5, centered=True),
    "anytime": Anytime(radius=1.0),
    "split": optim.SplitOptimizer(Adam(), 70),
    "clipped": ModelOptimizer(Adam(), 70, max_norm=1.0),
    "torch": TorchOptimizer(torch.optim.RAdam, SLICES),
}


@pytest.mark.parametrize("shape", [(100,), (3, 100)])
@pytest.mark.parametrize("name", OPTIMIZERS)
def test_steps_in_place_equal_pure_steps(name, shape, large):
    optimizer, (start, *gradients) = OPTIMIZERS[name], torch.randn(4, *shape, generator=torch.Generator().manual_seed(0))
    expected, pure, theta, state = start, optimizer.init(start), start.clone(), optimizer.init(start)
    for gradient in gradients:
        expected, pure = optimizer.step(expected, gradient, pure, 0.5)
        theta, state = step_in_place(optimizer, theta, gradient, state, 0.5, out=theta)
    torch.testing.assert_close((theta, state), (expected, pure), rtol=0, atol=0)


def test_a_subclass_of_an_optimizer_keeps_its_own_step(large):
    class Normalised(optim.SGD):
        def step(self, theta, gradient, state, lr_scale=1.0, out=None):
            return super().step(theta, gradient / gradient.norm(), state, lr_scale, out)

    assert not is_elementwise(Normalised())
    theta, _ = step_in_place(Normalised(1.0), torch.zeros(100), torch.ones(100), {}, 1.0)
    torch.testing.assert_close(theta, torch.full((100,), -0.1))


class Twice(nn.Module):
    """One layer that is used twice under reentrant checkpointing, so that two backward passes add to its gradient."""

    def __init__(self):
        super().__init__()
        self.first, self.shared, self.unused, self.repeats = nn.Linear(12, 5), nn.Linear(5, 5), nn.Linear(2, 2), 2

    def forward(self, x):
        x = self.first(x.flatten(1))
        for _ in range(self.repeats):
            x = checkpoint(self.shared, x.tanh(), use_reentrant=True)
        return x


def dense(*layers):
    return nn.Sequential(nn.Flatten(), *layers)


MODULES = {
    "chain": lambda: dense(nn.Linear(12, 7), nn.ReLU(), nn.Linear(7, 5)),
    "chain with dropout": lambda: dense(nn.Dropout(0.2), nn.Linear(12, 7), nn.ReLU(), nn.Dropout(), nn.Linear(7, 5)),
    "dropout before relu": lambda: dense(nn.Linear(12, 7), nn.Dropout(), nn.ReLU(), nn.Linear(7, 5)),
    "dropout at the end": lambda: dense(nn.Linear(12, 5), nn.Dropout()),
    "convolution": lambda: nn.Sequential(nn.Conv2d(3, 5, 2), nn.Flatten()),
    "reentrant": Twice,
    "a million parameters": lambda: dense(nn.Linear(12, 1100), nn.ReLU(), nn.Linear(1100, 1100), nn.Linear(1100, 5)),
}
INPUTS, LABELS = torch.randn(8, 3, 2, 2, generator=torch.Generator().manual_seed(0)), torch.arange(8) % 5


@pytest.mark.parametrize("name", MODULES)
def test_streamed_gradients_are_those_of_autograd(name, monkeypatch):
    if name != "a million parameters":
        lower_threshold(monkeypatch)
    torch.manual_seed(0)
    plain = MODULES[name]()
    model = FlatModel(copy.deepcopy(plain), "cross_entropy")
    theta, initial = model.theta.clone(), model.theta.zero_().clone()  # the model must compute at `theta`
    torch.manual_seed(1)
    nn.functional.cross_entropy(plain(INPUTS), LABELS).backward()
    expected = torch.cat([to_flat(torch.zeros_like(p) if p.grad is None else p.grad, 0) for p in plain.parameters()])
    for _ in range(2):  # the first pass only observes
        row, writes = torch.zeros(model.size), torch.zeros(model.size)

        def sink(offset, values):
            row[offset : offset + len(values)] = values
            writes[offset : offset + len(values)] += 1

        torch.manual_seed(1)
        with model.at(theta):
            model.stream(INPUTS, LABELS, sink)
        assert (writes == 1).all()
        torch.testing.assert_close(row, expected, rtol=1e-4, atol=1e-6)
    assert torch.equal(model.theta, initial) and not any(each.any() for each in model.module.parameters())


def test_a_gradient_that_is_written_again_after_it_left_is_an_error(large):
    model = FlatModel(Twice(), "cross_entropy")
    model.module.repeats = 1
    model.stream(INPUTS, LABELS, lambda offset, values: None)
    model.module.repeats = 2
    with pytest.raises(JobFailed, match="wrote the gradient of shared.* twice"):
        model.stream(INPUTS, LABELS, lambda offset, values: None)


def test_writing_to_a_borrowed_model_is_an_error(large):
    model = FlatModel(nn.Sequential(nn.Embedding(8, 5, max_norm=0.1)), "cross_entropy")
    with pytest.raises(JobFailed, match="wrote to the trainable parameter 0.weight"), model.at(model.theta.clone()):
        model.stream(torch.arange(8), LABELS, lambda offset, values: None)


def test_memory_is_reused_only_after_its_last_view_is_gone(large):
    gc.collect()
    buffers.release()
    first = buffers.empty((2, 50), INPUTS)
    address, view = first.data_ptr(), first[1, :3].numpy().data
    del first
    second = buffers.empty((2, 50), INPUTS)
    assert second.data_ptr() != address
    del view
    assert buffers.empty((100,), INPUTS).data_ptr() == address
