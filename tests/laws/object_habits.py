"""Habits of keeping objects between calls, and owners that combine them. No kuiper here.

A habit is called once per round with a model. It returns a number that depends on all that it keeps, and its owner
scales a step by that number.
"""

import copy
import itertools
import logging
import random
from argparse import Namespace
from collections import OrderedDict, defaultdict

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F
from torch.optim import SGD, Adam, lr_scheduler, swa_utils
from torch.utils.data import DataLoader, Dataset

SETTINGS = Namespace(lr=0.05)
HISTORY = {}


class Net(nn.Module):
    def __init__(self, frozen=False):
        super().__init__()
        self.first, self.last, self.temperature = nn.Linear(4, 8).requires_grad_(not frozen), nn.Linear(8, 3), 1.0
        if frozen:
            self.register_buffer("constant", torch.ones(3))

    def forward(self, x):
        return self.last(self.first(x).tanh()) / self.temperature


def energy(module):
    return module(next(module.parameters()).new_ones(1, 4)).square().mean()


def descend(module, optimizer):
    optimizer.zero_grad()
    (loss := energy(module)).backward()
    optimizer.step()
    return loss.item()


def constant_layer(width):
    layer = nn.utils.skip_init(nn.Linear, 4, width, bias=False)
    nn.init.constant_(layer.weight, 0.2)
    return layer


class Habit:
    calls = 0

    def start(self, model, given):
        """Create objects in the owner's first call."""

    def __call__(self, model, given):
        self.calls += 1
        if self.calls == 1:
            self.start(model, given)
        return float(self.step(model, given))


class Scheduler(Habit):
    def start(self, model, given):
        self.settings, self.log = SETTINGS, logging.getLogger("client")
        self.optimizer = SGD(model.parameters(), self.settings.lr, 0.9)
        self.scheduler = lr_scheduler.LambdaLR(self.optimizer, lambda epoch: 0.9**epoch / self.calls)

    def step(self, model, given):
        loss = descend(model, self.optimizer)
        self.scheduler.step()
        return loss


class OwnModule(Habit):
    def __init__(self):
        self.head = constant_layer(2)
        self.optimizer = Adam(self.head.parameters(), 0.05)
        self.scheduler = lr_scheduler.StepLR(self.optimizer, 1, 0.5)

    def step(self, model, given):
        loss = descend(self.head, self.optimizer)
        self.scheduler.step()
        return loss


class Scaler(Habit):
    def __init__(self):
        self.head, self.scaler = constant_layer(2), torch.amp.GradScaler("cpu", 3.0, growth_interval=2)

    def step(self, model, given):
        self.head.zero_grad()
        self.scaler.scale(energy(self.head)).backward()
        self.scaler.step(SGD(self.head.parameters(), 0.1))
        self.scaler.update()
        return 1 / self.scaler.get_scale()


class Closure(Habit):
    def __init__(self):
        rate = 1.0

        def decay():
            nonlocal rate
            rate *= 0.8
            return rate / self.calls

        self.decay = decay

    def step(self, model, given):
        return self.decay()


class Meter:
    __slots__ = ("total",)


class Replay(Dataset):
    def __init__(self):
        self.samples = []


class Containers(Habit):
    def __init__(self):
        self.meter, self.replay, self.recent = Meter(), Replay(), OrderedDict(a=0.1, b=0.2, c=0.3)

    def start(self, model, given):
        self.meter.total, self.counts = 0.0, defaultdict(lambda: 0.1)
        self.generators = np.random.default_rng(0), random.Random(0)

    def step(self, model, given):
        self.recent.move_to_end(oldest := next(iter(self.recent)))
        self.replay.samples.append(self.recent[oldest] * sum(each.random() for each in self.generators))
        self.meter.total += sum(self.replay.samples) + self.counts[self.calls]
        return self.meter.total


class Views(Habit):
    def start(self, model, given):
        self.array = np.ones((3, 4), np.float32)
        self.column, self.by_id = torch.from_numpy(self.array)[1:, 2], {id(model): 0.5}

    def step(self, model, given):
        self.array[2] *= self.by_id.get(id(model), 0)
        return self.column.sum()


class PartOfParameter(Habit):
    def start(self, model, given):
        self.table = nn.Parameter(torch.arange(6.0).view(2, 3) / 10)
        self.column, self.optimizer = self.table[:, 1], SGD([self.table], 0.1)

    def step(self, model, given):
        self.optimizer.zero_grad()
        self.column.square().sum().backward()
        self.optimizer.step()
        return self.table[1].sum().item()


class TensorOptions(torch.optim.Optimizer):
    def step(self):
        for group in self.param_groups:
            group["params"][0].data -= group["betas"] * group["lr"] * group["params"][0].grad


def with_tensor_options(model, batches):
    groups = [{"params": [each], "lr": torch.full_like(each, 0.1)} for each in model.last.parameters()]
    train(model, batches, TensorOptions(groups, {"betas": 0.9}))


def with_functional_gradients(model, batches):
    def loss(weights, x, y):
        return F.cross_entropy(torch.func.functional_call(model, weights, x) * model.constant.to(x.device), y)

    for x, y in batches:
        weights = {name: each.detach() for name, each in model.named_parameters() if each.requires_grad}
        for name, each in torch.func.vmap(torch.func.grad(loss), (None, 0, 0))(weights, x, y).items():
            weights[name] -= 0.3 * each.mean(0)


def comparing_weights(model, batches, state):
    is_own = state and torch.equal(model.last.weight, state["weight"])
    train(model, batches, SGD(model.parameters(), 0.1 if is_own else 1.0))
    state["weight"] = model.last.weight.detach().clone()


class OtherBitGenerator:
    def __call__(self, model, batches):
        self.rng = getattr(self, "rng", None) or np.random.RandomState(np.random.PCG64(1))
        train(model, batches, SGD(model.parameters(), self.rng.rand()))


class LateTeacher(Habit):
    def __init__(self):
        self.teacher = constant_layer(5000).requires_grad_(False)

    def step(self, model, given):
        if self.calls >= 5:
            self.teacher.weight.data.mul_(0.5)
        return energy(self.teacher)


class ParkedCopy(Habit):
    def start(self, model, given):
        self.previous = copy.deepcopy(model)

    def step(self, model, given):
        before, self.previous = self.previous, copy.deepcopy(model).cpu()
        return energy(before).item()


class MovingAverage(Habit):
    def start(self, model, given):
        self.average = swa_utils.AveragedModel(model, multi_avg_fn=swa_utils.get_ema_multi_avg_fn(0.8))

    def step(self, model, given):
        self.average.update_parameters(model)
        return energy(self.average).item()


class Temperature(Habit):
    def step(self, model, given):
        model.temperature *= 0.9
        return model.temperature


class GradientHook(Habit):
    def step(self, model, given):
        if self.calls == 2:
            self.handle = model.last.weight.register_hook(lambda gradient: gradient / self.calls)
            model.last.bias.register_post_accumulate_grad_hook(lambda bias: setattr(bias, "grad", -bias.grad))
        if self.calls == 6:
            self.handle.remove()
        return descend(model, SGD(model.parameters(), 0.05))


class PastGlobalModels(Habit):
    past = ()

    def step(self, model, given):
        self.past = [*self.past, given.global_model][-3:]
        return sum(energy(each.first).item() for each in self.past)


class PastStateDicts(Habit):
    past = ()

    def step(self, model, given):
        self.past = [*self.past, given.global_model.state_dict()][-3:]
        return sum(each["last.bias"].norm() for each in self.past)


class PastInGlobals(Habit):
    def step(self, model, given):
        HISTORY[self.calls] = given.global_model.state_dict()
        return HISTORY[1]["last.bias"].norm()


class Rebinding(Habit):
    def __init__(self):
        self.layer = constant_layer(2)

    def start(self, model, given):
        self.first = self.layer.weight.data

    def step(self, model, given):
        self.layer.weight.data = self.layer.weight.data * 0.5
        return (self.first - self.layer.weight.data).sum()


class AccumulatedGradient(Habit):
    def __init__(self):
        self.layer = constant_layer(2)

    def step(self, model, given):
        energy(self.layer).backward()
        return self.layer.weight.grad.mean()


class LateRow(Habit):
    def __init__(self):
        self.table = np.zeros(20_000)

    def step(self, model, given):
        self.table[7] += self.calls >= 5
        return self.table[7]


class MarkedTensor(Habit):
    def __init__(self):
        self.mask = torch.ones(2)

    def step(self, model, given):
        self.mask.age = getattr(self.mask, "age", 0) + 1
        return self.mask.age


class Loader(Habit):
    def start(self, model, given):
        self.loader = DataLoader(given.local_data, 2, shuffle=True, generator=torch.Generator().manual_seed(0))

    def step(self, model, given):
        return next(iter(self.loader))[0].square().mean()


class ViewOfWeights(Habit):
    def start(self, model, given):
        self.weights = model.state_dict()

    def step(self, model, given):
        return self.weights["last.bias"].norm()


class UnusedIterator(Habit):
    def step(self, model, given):
        self.iterator = itertools.count()
        return 0


class UsedIterator(Habit):
    def start(self, model, given):
        self.iterator = itertools.count()

    def step(self, model, given):
        return next(self.iterator)


def train(model, batches, optimizer):
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


class Owner:
    def __init__(self, habits):
        self.habits = [globals()[name]() for name in habits]

    def factor(self, model, **given):
        with torch.enable_grad():
            return 1 / (1 + sum(habit(model, Namespace(**given)) for habit in self.habits))


class Client(Owner):
    def __call__(self, model, batches, global_model, local_data):
        train(model, batches, SGD(model.parameters(), self.factor(model, global_model=global_model, local_data=local_data)))


class Peer(Owner):
    def __call__(self, model, neighbours, local_data):
        factor = self.factor(model, local_data=local_data)
        for name, each in model.named_parameters():
            each.data.lerp_(neighbours[0].weights[name], factor / 2)


class Server(Owner):
    def __call__(self, model, clients, global_model):
        server_function(model, clients, global_model, self)


class Aggregator(Owner):
    def __call__(self, updates, f):
        return aggregator_function(updates, f, self)


def server_function(model, clients, global_model, owner):
    factor = owner.factor(model, global_model=global_model)
    for new, old in zip(model.parameters(), global_model.parameters()):
        new.data.lerp_(old, factor / 2)


def aggregator_function(updates, f, owner):
    return updates.mean(0) * owner.factor(None)


def selector_function(available, count, settings):
    settings.first += 1
    return np.roll(available, -settings.first)[:count]


class KeepsMessages:
    """Moves the model towards the clients or neighbours of the round before."""

    earlier = ()

    def __call__(self, model, messages):
        for message in self.earlier:
            for name, each in model.named_parameters():
                each.data.lerp_(message.weights[name], 0.1 / (1 + message.id))
        self.earlier = messages


class AlsoInState:
    def __init__(self):
        self.count, self.history = torch.zeros(()), []

    def __call__(self, model, batches, state):
        train(model, batches, SGD(model.parameters(), 1 / (2 + float(state.get("count", 0)) + len(state.get("history", ())))))
        self.count += 1
        self.history.append(0)
        state.update(count=self.count, history=self.history)


class Harmless:
    def __init__(self, line):
        self.line = line

    def __call__(self, model, batches, optimizer):
        if self.line == "to":
            model.to(model.last.bias.device)
        if self.line == "load":
            model.load_state_dict(copy.deepcopy(model.state_dict()))
        if self.line == "unused":
            self.unused = optimizer, batches, model
        if self.line == "hook":
            model.last.bias.register_hook(torch.neg).remove()
        train(model, batches, optimizer)
        if self.line == "cpu":
            model.cpu()


class AroundOptimizer:
    """Halves the rate of kuiper's optimizer after each call, with a scheduler that it has from some round on."""

    scheduler = None

    def __init__(self, since, renews):
        self.since, self.renews = since, renews

    def __call__(self, model, batches, optimizer, step):
        if step == self.since or (step > self.since and self.renews):
            self.scheduler = lr_scheduler.ExponentialLR(optimizer, 0.5)
        train(model, batches, optimizer)
        rate = optimizer.param_groups[0]["lr"]
        if self.scheduler:
            self.scheduler.step()
        return {"rate": rate}
