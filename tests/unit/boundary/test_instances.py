"""An instance that is restored from a checkpoint continues like one that kuiper never saw."""

import copy
import random
from argparse import Namespace
from functools import partial

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.utils import parametrizations

from kuiper.boundary.calling import UserFunction
from kuiper.boundary.objects import Objects
from kuiper.boundary.sandbox import ModuleSandbox, sandbox


class ListOfParameters:
    def __init__(self):
        self.weights = {"all": [nn.Parameter(torch.zeros(1)) for _ in range(2)]}
        self.optimizer = torch.optim.SGD(self.weights["all"], 0.1)

    def __call__(self):
        self.optimizer.zero_grad()
        sum((each - 1) ** 2 for each in self.weights["all"]).backward()
        self.optimizer.step()
        return self.weights["all"][1].item()


class TensorWithoutAutograd:
    def __init__(self):
        self.x = torch.zeros(1)
        self.optimizer = torch.optim.Adam([self.x], 0.1)

    def __call__(self):
        self.x.grad = self.x - 1
        self.optimizer.step()
        return self.x.item()


class AliasesOfAModule:
    def __init__(self):
        self.net = nn.Linear(1, 1)
        self.parameters, self.view, self.last = list(self.net.parameters()), self.net.state_dict(), self.net.state_dict()
        self.optimizer = torch.optim.SGD(self.parameters, 0.1)
        self.schedule = torch.optim.lr_scheduler.MultiStepLR(self.optimizer, [2, 4])

    def __call__(self):
        before, self.last = self.last["bias"].item(), copy.deepcopy(self.view)
        self.optimizer.zero_grad()
        ((self.net(torch.ones(1)) - 9) ** 2).sum().backward()
        nn.utils.clip_grad_norm_(self.parameters, 1.0)
        self.optimizer.step()
        self.schedule.step()
        return before, self.view["bias"].item(), self.net.bias.item()


class Placeholders:
    def __init__(self):
        self.controls, self.calls = [torch.zeros(1)] * 4, 0

    def __call__(self):
        self.calls += 1
        self.controls[self.calls % 4] = self.controls[self.calls % 4] + self.calls
        return torch.cat(self.controls).tolist()


class SettingsOfLayers:
    def __init__(self):
        self.net, self.calls = nn.Sequential(nn.BatchNorm1d(1), nn.LeakyReLU(0.5)), 0
        self.net.register_buffer("scale", torch.ones(1), persistent=False)

    def __call__(self):
        self.calls += 1
        self.net[1].negative_slope *= 0.5
        self.net.scale += 1
        self.net.last = torch.distributions.Normal(0, 1)
        if self.calls == 2:
            self.net.eval()
        return (self.net.scale * self.net(torch.tensor([[-1.0], [3.0]]))).tolist()


class Recurrent:
    def __init__(self):
        self.net = nn.LSTM(1, 1)
        self.optimizer = torch.optim.SGD(self.net.parameters(), 0.5)

    def __call__(self):
        self.optimizer.zero_grad()
        (loss := self.net(torch.ones(2, 1))[0].sum()).backward()
        self.optimizer.step()
        return loss.item()


class Generators:
    def __init__(self):
        self.new, self.legacy, self.python = np.random.default_rng(0), np.random.RandomState(0), random.Random(0)
        self.generator = torch.Generator().manual_seed(0)

    def __call__(self):
        return self.new.random(), self.legacy.randn(), self.python.gauss(), torch.rand((), generator=self.generator).item()


class UnfreezesAndAccumulates:
    def __init__(self):
        self.net, self.calls = nn.Linear(1, 1).requires_grad_(False), 0
        self.optimizer = torch.optim.SGD([*self.net.parameters(), torch.zeros(1, requires_grad=True)], 0.1)

    def __call__(self):
        self.calls += 1
        if self.calls == 2:
            self.net.requires_grad_(True)
        (loss := (self.net(torch.ones(1)) + self.optimizer.param_groups[0]["params"][-1] - 3) ** 2).backward()
        if self.calls % 2 == 0:
            self.optimizer.step()
            self.optimizer.zero_grad()
        return loss.item()


@pytest.mark.parametrize("kind", [
    Generators, UnfreezesAndAccumulates, ListOfParameters, TensorWithoutAutograd, AliasesOfAModule, Placeholders, SettingsOfLayers, Recurrent,
])
def test_a_restored_instance_continues_as_if_uninterrupted(kind):
    plain, function = (UserFunction("server_update", partial(kind)) for _ in range(2))
    function.own()
    expected, found = [plain.function() for _ in range(9)], []
    for _ in range(3):
        found += [function() for _ in range(3)]
        state, function = function.state, UserFunction("server_update", partial(kind))
        function.state = state
    assert found == expected


def use_batch_statistics(model):
    model[1].track_running_stats, model[1].running_mean, model[1].running_var = False, None, None


CHANGES = {
    "batch statistics": use_batch_statistics,
    "momentum": lambda model: setattr(model[1], "momentum", None),
    "dropout": lambda model: setattr(model[2], "p", 0.0),
    "hook": lambda model: model[0].register_forward_hook(lambda layer, inputs, output: 2 * output),
    "layer": lambda model: model.append(nn.Tanh()),
    "parametrization": lambda model: parametrizations.spectral_norm(model[0]),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_sandbox_undoes_changes_to_layers(change):
    model = nn.Sequential(nn.Linear(3, 3), nn.BatchNorm1d(3), nn.Dropout(0.5))
    untouched, inputs = copy.deepcopy(model), torch.randn(8, 3)
    with sandbox(model):
        CHANGES[change](model)
        model(inputs)
    outputs = []
    for each in (model, untouched):
        torch.manual_seed(0)
        outputs.append(each(inputs))
    torch.testing.assert_close(*outputs, rtol=0, atol=0)
    torch.testing.assert_close(model.state_dict(), untouched.state_dict(), rtol=0, atol=0)


def test_a_sandbox_undoes_changes_inside_attributes():
    model = nn.Linear(1, 1)
    model.args, model.options, model.memory, model.prototypes = Namespace(temperature=1), {"p": 0.5}, [], torch.zeros(2)
    with sandbox(model):
        model.args.temperature, model.options["p"] = 9, 0
        model.memory.append(1)
        model.prototypes += 1
    assert (model.args.temperature, model.options, model.memory, model.prototypes.tolist()) == (1, {"p": 0.5}, [], [0, 0])


def test_a_reused_sandbox_undoes_each_block_and_keeps_what_happens_between_them():
    model = nn.Linear(2, 2)
    model.seen, model.scale = {"nodes": []}, torch.ones(1)
    reused = ModuleSandbox(model)
    between = [lambda: None, lambda: None, lambda: model.scale.data.add_(1), lambda: model.seen.update(nodes=[7]), lambda: model.bias.data.add_(1)]
    for node, change in enumerate(between):
        change()
        before = copy.deepcopy((model.seen, model.scale.tolist(), model.bias.tolist()))
        with reused.undoing():
            model.seen["nodes"].append(node)
            model.scale.data.mul_(3)
            model.bias.data.zero_()
            model.last = node
        assert (model.seen, model.scale.tolist(), model.bias.tolist()) == before and not hasattr(model, "last")


def test_a_sandbox_takes_a_model_that_has_kept_an_activation_under_vmap():
    model = nn.Linear(1, 1)
    torch.vmap(lambda x: setattr(model, "features", x + 1) or x)(torch.ones(2, 1))
    with sandbox(model):
        model.in_features = 2
    assert model.in_features == 1


def test_a_snapshot_takes_a_dataset_with_any_large_part():
    dataset = torch.utils.data.Dataset()
    with torch.inference_mode():
        dataset.inferred = torch.zeros(1 << 21)
    dataset.tokens, dataset.halves = torch.zeros(1 << 22, dtype=torch.uint16), torch.zeros(2, 1 << 21, dtype=torch.bfloat16).T
    dataset.missing, dataset.names = np.full(1 << 20, np.nan), np.full(1 << 20, "a", object)
    dataset.readers, dataset.ids = [iter([]) for _ in range(300)], set(range(300))
    objects = Objects({"data": dataset})
    assert [objects.changes() for _ in range(3)] == [[], [], []]
