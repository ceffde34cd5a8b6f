"""A partly frozen model, and lines of a training function that write to its frozen tensors."""

import copy

import torch
from torch import nn
from torch.nn.functional import cross_entropy


class Net(nn.Module):
    def __init__(self, moves=False):
        super().__init__()
        self.body, self.head, self.moves = nn.Linear(4, 8).requires_grad_(False), nn.Linear(8, 3), moves
        self.teacher = copy.deepcopy(self.head).requires_grad_(False)
        self.register_buffer("scale", torch.full((8,), 0.5))

    def forward(self, x):
        features = (self.body.to(x.device) if self.moves else self.body)(x) * self.scale
        return self.head(features) + self.teacher(features)


def assign_clones(model, step):
    for each in model.parameters():
        each.data = each.data.clone()


def after_warm_up(model, step):
    if step > 2:
        model.teacher.weight.data.mul_(0.5)


HARMLESS = {
    "to": lambda model, step: model.to("cpu"),
    "own state": lambda model, step: model.load_state_dict(model.state_dict()),
    "copied state": lambda model, step: model.load_state_dict(copy.deepcopy(model.state_dict())),
    "copied model": lambda model, step: model.load_state_dict(copy.deepcopy(model).to("cpu").state_dict()),
    "clones": assign_clones,
    "late load": lambda model, step: step == 3 and model.load_state_dict(model.state_dict()),
    "indexed by step": lambda model, step: model.to((["cpu"] * 5)[step]),
}
CHANGING = {
    "average": lambda model, step: model.teacher.weight.lerp_(model.head.weight.detach(), 0.5),
    "target network": lambda model, step: model.teacher.weight.copy_(model.head.weight.detach().clone()),
    "changed copy": lambda model, step: model.teacher.weight.copy_(model.teacher.weight.clone().mul_(0.5 if step == 3 else 1)),
    "third call": lambda model, step: step == 3 and model.teacher.weight.mul_(0.5),
    "after warm-up": after_warm_up,
}
"""Each leaves the teacher's values as they are in the first call."""


def unfreeze(model, step):
    if step == 4:
        model.teacher.weight.requires_grad_().square().sum().backward()
        torch.optim.SGD([model.teacher.weight], 0.1).step()
        model.teacher.requires_grad_(False).zero_grad()


def halve_teacher(model, clients, step):
    if step == 4:
        model.teacher.weight.data.mul_(0.5)


LINES = HARMLESS | CHANGING | {"unfrozen": unfreeze, "once": lambda model, step: step == 4 and model.teacher.weight.mul_(0.5)}


def train_step(model, batch, step, lines):
    for line in lines:
        LINES[line](model, step)
    return cross_entropy(model(batch[0]), batch[1])


def local_update(model, batches, optimizer, step, lines):
    for batch in batches:
        optimizer.zero_grad()
        train_step(model, batch, step, lines).backward()
        optimizer.step()


def from_global_model(model, batches, optimizer, global_model):
    model.load_state_dict(global_model.state_dict())
    local_update(model, batches, optimizer, 1, [])


class WithOwnCopy:
    def __call__(self, model, batches):
        if not hasattr(self, "local"):
            self.local = Net()
        self.local.load_state_dict(model.state_dict())
        local_update(self.local, batches, torch.optim.SGD(self.local.parameters(), 0.3), 1, [])
        model.load_state_dict(self.local.state_dict())


def server_update(model, clients):
    model.load_state_dict(model.state_dict())
