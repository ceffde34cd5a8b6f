"""Local updates that keep or extend the optimizer that they are given. No kuiper here."""

import copy

import torch
from torch import nn
from torch.nn import functional as F
from torch.optim.lr_scheduler import ExponentialLR, StepLR

from tests.laws.object_habits import train


class Decay:
    def __init__(self, optimizer):
        self.wrapped = optimizer

    def step(self):
        for group in self.wrapped.param_groups:
            group["lr"] *= 0.7
            group["weight_decay"] += 0.01


class LibraryDecay(Decay):
    __module__ = "timm.scheduler"


class Update:
    """Has its habit from some round on."""

    kept = None

    def __init__(self, since=1):
        self.since, self.scale = since, nn.Parameter(torch.ones(()))

    def __call__(self, model, batches, optimizer, step):
        def fit(optimizer):
            for x, y in batches:
                optimizer.zero_grad()
                F.cross_entropy(model(x) * self.scale, y).backward()
                optimizer.step()

        if step < self.since:
            train(model, batches, optimizer)
        else:
            self.update(fit, optimizer, step - self.since)


class OwnScheduler(Update):
    kind = Decay

    def update(self, fit, optimizer, age):
        self.kept = self.kept or self.kind(optimizer)
        fit(optimizer)
        self.kept.step()


class LibraryScheduler(OwnScheduler):
    kind = LibraryDecay


class SchedulerFirst(Update):
    def update(self, fit, optimizer, age):
        self.optimizer, self.kept = optimizer, self.kept or Decay(optimizer)
        self.kept.step()
        fit(self.optimizer)


class Reloads(OwnScheduler):
    def update(self, fit, optimizer, age):
        if self.kept:
            optimizer.load_state_dict(self.saved)
        super().update(fit, optimizer, age)
        self.saved = copy.deepcopy(optimizer.state_dict())


class SecondScheduler(Update):
    def update(self, fit, optimizer, age):
        self.kept = self.kept or [ExponentialLR(optimizer, 0.8)]
        if age == 2:
            self.kept.append(StepLR(optimizer, 1, 0.5))
        fit(optimizer)
        for each in self.kept:
            each.step()


class FirstOptimizer(Update):
    def update(self, fit, optimizer, age):
        self.kept = self.kept or optimizer
        fit(self.kept)


class FirstOptimizerWithGroup(FirstOptimizer):
    def update(self, fit, optimizer, age):
        if self.kept is None:
            optimizer.add_param_group({"params": [self.scale]})
        super().update(fit, optimizer, age)


class Assigns(Update):
    def update(self, fit, optimizer, age):
        self.kept = optimizer
        fit(optimizer)
        Decay(optimizer).step()


class AssignsAtEnd(Update):
    def update(self, fit, optimizer, age):
        fit(optimizer)
        Decay(optimizer).step()
        self.kept = optimizer


class AddsGroup(Update):
    def update(self, fit, optimizer, age):
        optimizer.add_param_group({"params": [self.scale]})
        fit(optimizer)


class AddsGroupWithRate(Update):
    def update(self, fit, optimizer, age):
        optimizer.add_param_group({"params": [self.scale], "lr": optimizer.param_groups[0]["lr"] / 2})
        fit(optimizer)


class AddsGroupOnce(Update):
    def update(self, fit, optimizer, age):
        if not age:
            optimizer.add_param_group({"params": [self.scale]})
        fit(optimizer)
