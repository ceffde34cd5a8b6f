"""Clients as research code writes them. No kuiper here."""

import copy
import itertools
import random

import numpy as np
import torch
from omegaconf import OmegaConf
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector
from torch.utils.data import Dataset


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.first, self.last, self.width, self.shift = nn.Linear(4, 8), nn.Linear(8, 3), 8, torch.zeros(8)

    def forward(self, x):
        hidden = (self.first(x) + self.shift).tanh() * getattr(self, "mask", 1)
        return F.linear(hidden[:, : self.width], self.last.weight[:, : self.width], self.last.bias)


class NetWithOwnTrain(Net):
    def train(self, mode=True):
        """Return nothing, like many overrides that freeze BatchNorm. `eval()` then returns None too."""
        super().train(mode)


def train(model, batches, optimizer=None, penalty=lambda x: 0):
    optimizer = optimizer or torch.optim.SGD(model.parameters(), 0.3)
    for x, y in batches:
        optimizer.zero_grad()
        (loss := F.cross_entropy(model(x), y) + penalty(x)).backward()
        optimizer.step()
    return loss.item()


def width(model, batches, node):
    if node % 2 == 0:
        model.width = 2 + node
    train(model, batches)


def shrinking(model, batches, node):
    model.width -= 1
    train(model, batches)


def in_place(model, batches, node):
    model.shift.data += 0.1 * (node + 1)
    train(model, batches)


def reset(model, batches, node):
    model.shift += 0.5
    train(model, batches)
    model.shift = torch.zeros(8)


def teacher(model, batches, node):
    model.teacher = copy.deepcopy(model.first)
    train(model, batches, penalty=lambda x: F.mse_loss(model.first(x), 2 * model.teacher(x).detach()))


def lazy_buffer(model, batches, node):
    if not hasattr(model, "mask"):
        model.register_buffer("mask", torch.ones(8))
    model.mask[node] *= 0.5
    train(model, batches)


def hook(model, batches, node):
    if not hasattr(model, "handle"):
        model.handle = model.first.register_forward_hook(lambda layer, inputs, output: output / (node + 2))
    train(model, batches)


class Configured:
    def __init__(self):
        self.cfg = OmegaConf.create({"optim": {"lr": 1.0}})

    def __call__(self, model, batches, node):
        self.cfg.optim.lr *= 0.5
        train(model, batches, torch.optim.SGD(model.parameters(), self.cfg.optim.lr))


def decaying(model, batches, node, args):
    args["lr"] *= 0.5
    train(model, batches, torch.optim.SGD(model.parameters(), args["lr"]))


def sized(model, batches, node):
    train(model, batches, torch.optim.SGD(model.parameters(), (len(batches.dataset) + batches.batch_size) / 50))


def counted(model, batches, node):
    remaining = iter(batches)
    rate = (len(batches.sampler) + len(batches.batch_sampler) + batches.num_workers + batches.drop_last) / 50
    train(model, [next(remaining) for _ in range(len(remaining))], torch.optim.SGD(model.parameters(), rate))


class Meter:
    def __init__(self):
        self.losses = []


class Usual:
    def __init__(self):
        self.cost, self.meter, self.rng = {"rounds": 0}, Meter(), np.random.default_rng(0)

    def __call__(self, model, batches, node):
        self.cost["rounds"] += 1
        self.model, self.loader = model, batches
        self.optimizer = torch.optim.SGD(model.parameters(), self.rng.random() / (self.cost["rounds"] + sum(self.meter.losses)))
        self.meter.losses.append(train(self.model, self.loader, self.optimizer))
        return model.state_dict(), self.meter.losses[-1]


class OwnHead:
    def __init__(self):
        self.head = nn.Linear(3, 1, bias=False)
        nn.init.constant_(self.head.weight, 0.5)
        self.optimizer = torch.optim.Adam(self.head.parameters(), 0.1)

    def __call__(self, model, batches, node):
        self.optimizer.zero_grad()
        train(model, batches, penalty=lambda x: self.head(model(x)).square().mean())
        self.optimizer.step()


class PreviousModel:
    previous = None

    def __call__(self, model, batches, node):
        train(model, batches, penalty=lambda x: 0 if self.previous is None else F.mse_loss(model(x), self.previous(x)))
        self.previous = copy.deepcopy(model)


class PreviousWithNewLayer(PreviousModel):
    def __call__(self, model, batches, node):
        super().__call__(model, batches, node)
        self.previous = nn.Sequential(self.previous, nn.Tanh())


class PreviousWithIterator(PreviousModel):
    def __call__(self, model, batches, node):
        super().__call__(model, batches, node)
        self.previous.tickets = itertools.count()


class PreviousTwice(PreviousModel):
    def __call__(self, model, batches, node):
        if self.previous is not None:
            next(self.same.parameters()).data.zero_()
        super().__call__(model, batches, node)
        self.same = self.previous


class PreviousWithView(PreviousModel):
    def __call__(self, model, batches, node):
        if self.previous is not None:
            self.view["last.bias"].zero_()
        super().__call__(model, batches, node)
        self.view = self.previous.state_dict()


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.lstm, self.last = nn.LSTM(2, 4, batch_first=True), nn.Linear(4, 3)

    def forward(self, x):
        return self.last(self.lstm(x.view(-1, 2, 2))[0][:, -1])


class PreviousInEvalMode(PreviousModel):
    def __call__(self, model, batches, node):
        super().__call__(model, batches, node)
        self.previous.eval()


def reading_global(model, batches, node, global_model):
    assert not global_model.training
    return width(model, batches, node)


def reloading(model, clients):
    model.load_state_dict(model.state_dict())


def masked_mix(model, neighbours, node):
    if node and not hasattr(model, "mask"):
        model.mask = (torch.arange(8) != node).float()
    for name, each in model.named_parameters():
        each.data = 0.5 * each.data + 0.5 * sum(one.weights[name] for one in neighbours) / len(neighbours)


RESULTS = {
    "state_dict": lambda model, old: (model.state_dict(), 0.25),
    "copied": lambda model, old: (torch.tensor(0.25), copy.deepcopy(model.state_dict())),
    "module": lambda model, old: (model, 0.25),
    "vector": lambda model, old: (parameters_to_vector(model.parameters()), 0.25),
    "arrays": lambda model, old: ([each.numpy() for each in model.state_dict().values()], 6, {"loss": 0.25}),
    "two numbers": lambda model, old: (model.state_dict(), 0.25, 0.5),
    "count": lambda model, old: (model.state_dict(), 6),
    "weights alone": lambda model, old: model.state_dict(),
    "other weights": lambda model, old: (old.state_dict(), 0.25),
    "statistic": lambda model, old: ({"per_class": torch.ones(3), "confusion": np.eye(3), "loss": 0.25}, 6),
    "with prototypes": lambda model, old: (torch.ones(3, 8), 0.25),
    "other list": lambda model, old: (list(old.parameters()), 0.25),
    "other bias": lambda model, old: ({"last.bias": old.last.bias}, 0.25),
    "other module": lambda model, old: old,
    "difference": lambda model, old: (parameters_to_vector(model.parameters()) - parameters_to_vector(old.parameters()), 0.25),
    "pseudo-gradient": lambda model, old: ({name: each - model.state_dict()[name] for name, each in old.state_dict().items()}, 0.25),
    "other difference": lambda model, old: (0.999 * RESULTS["difference"](model, old)[0], 0.25),
    "with masks": lambda model, old: ({name: each > 0 for name, each in model.named_parameters()}, model.state_dict(), 0.25),
    "other weights beside an untrained model": lambda model, old: (copy.deepcopy(model), model.load_state_dict(old.state_dict()) and model),
}


def countdown(model, batches, step):
    return {"loss": train(model, batches), "left": 3 - step}


def returning(model, batches, result):
    old = copy.deepcopy(model)
    train(model, batches)
    return RESULTS[result](model, old)


def first_batches(model, batches, looks, passes):
    train(model, [next(iter(batches)) for _ in range(looks)] + [batch for _ in range(passes) for batch in batches])


CALLS, METER, TRIGGER, TICKETS = 0, Meter(), torch.zeros(()), itertools.count()


def colluding(model, batches, seen=[]):  # noqa: B006
    global CALLS
    CALLS, Meter.calls = CALLS + 1, getattr(Meter, "calls", 0) + 1
    METER.losses.append(train(model, batches))
    TRIGGER.add_(1)
    seen.append(1)


def counts():
    return np.array([CALLS, getattr(Meter, "calls", 0), len(METER.losses), int(TRIGGER), len(colluding.__defaults__[0])])


def ticketed(model, batches):
    next(TICKETS)
    train(model, batches)


def like_a_loader(model, batches, optimizer, step):
    batches.sampler.set_epoch(step)
    assert list(batches.dataset.targets) == [y for _, y in batches.dataset]
    return train(model, batches, optimizer)


def with_targets(kind):
    data = Noisy("fixed")
    data.targets = {"list": list, "Tensor": torch.tensor, "ndarray": np.array}[kind]([0, 1, 2] * 8)
    return torch.utils.data.Subset(data, range(24)), data


def with_defaults(model, batches, local_data=None, byzantine=False, received=None):
    assert local_data is None and received is None
    train(model, batches)


def used_width(model, batches):
    return {"width": model.width}


def normalized():
    return nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 3))


def pausing_statistics(model, batches):
    train(model, batches)
    model[0].momentum = 0


def narrowing_once(model, batches, step):
    if step == 3:
        model.width = 2
    train(model, batches)


def narrowing_early(model, batches, step):
    if step <= 2:
        model.width = 2
    train(model, batches)


class Scorer:
    def __init__(self):
        self.meter = Meter()

    def __call__(self, model, batches):
        self.meter.losses += [F.cross_entropy(model(x), y, reduction="sum").item() for x, y in batches]
        return {"loss": np.array([sum(self.meter.losses) / len(batches.dataset)]), "matrix": np.eye(3)}


PUBLISHED = {}


def counting_mix(model, neighbours):
    return {"neighbours": len(neighbours)}


def peeking_mix(model, neighbours, node):
    PUBLISHED[node] = model.last.bias.detach().clone()
    model.last.bias.data += PUBLISHED.get(node + 1, 0)


def tracked(model, batches):
    return {"tracked": model[0].num_batches_tracked}


class Noisy(Dataset):
    def __init__(self, kind):
        self.kind = kind

    def __len__(self):
        return 24

    def __getitem__(self, index):
        noise = {"normal": np.random.randn, "torch": lambda: torch.rand(()), "all": lambda: torch.rand(()) + np.random.rand() + random.random()}
        return torch.full((4 + index % 2 * (self.kind == "lengths"),), float(index)) + noise.get(self.kind, int)(), index % 3


def noisy(kind):
    return Noisy(kind), Noisy(kind)


def edits_dataset(model, batches, step, way):
    data = getattr(copy, way, lambda same: same)(batches.dataset)
    if step == 3 and way == "in place":
        data.targets[:] = 2 - data.targets
    elif step == 3 and way == "transform":
        data.transform = torch.neg
    elif step == 3:
        data.targets = [y if way == "cache" else 2 - y for _, y in data]
    train(model, batches, None)


class KeptLoader:
    def __init__(self, keeps=True):
        self.keeps, self.loader = keeps, None

    def __call__(self, model, batches):
        if self.loader is None or not self.keeps:
            self.loader = batches
        train(model, self.loader)
