"""Decentralized methods as their papers state them, and subclasses of algorithms. Only the subclasses import kuiper."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

from examples.dispfl import dispfl
from kuiper.algorithms.federated import FedAvg
from kuiper.algorithms.gossip import GossipMethod
from kuiper.algorithms.synchronous import ParameterServer

sparse_train, sparse_mix = dispfl.train, dispfl.mix


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Dropout(0.2), nn.Linear(16, 10))


def sgd(model, batches, optimizer):
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


def forgetful(model, batches):
    sgd(model, batches, torch.optim.SGD(model.parameters(), 0.01, momentum=0.9))


def sam(model, batches, rho=0.05):
    """DFedSAM's local training (Shi et al. 2023)."""
    optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
    for x, y in batches:
        ascent = torch.autograd.grad(F.cross_entropy(model(x), y), list(model.parameters()))
        scale = rho / torch.cat([each.flatten() for each in ascent]).norm()
        with torch.no_grad():
            torch._foreach_add_(list(model.parameters()), ascent, alpha=float(scale))
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        with torch.no_grad():
            torch._foreach_add_(list(model.parameters()), ascent, alpha=-float(scale))
        optimizer.step()


def average(model, neighbours):
    own = 1 - sum(each.mixing_weight for each in neighbours)
    for name, tensor in model.state_dict().items():
        if tensor.is_floating_point():
            tensor.copy_(own * tensor + sum(each.mixing_weight * each.weights[name] for each in neighbours))


@torch.no_grad()
def ubar(model, neighbours, local_data, state):
    """UBAR (Guo et al. 2021): of the nearest neighbours, average those with a loss on own samples no larger than one's own."""
    own = {name: each.clone() for name, each in model.state_dict().items() if each.is_floating_point()}
    x, y = next(iter(DataLoader(local_data, batch_size=16, shuffle=True)))

    def loss(weights):
        model.load_state_dict(weights, strict=False)
        return F.cross_entropy(model(x), y)

    nearest = sorted(neighbours, key=lambda each: sum((each.weights[name] - own[name]).square().sum() for name in own))[:2]
    chosen = [each for each in nearest if loss(each.weights) <= loss(own)] or [min(nearest, key=lambda each: loss(each.weights))]
    model.load_state_dict({name: (own[name] + sum(each.weights[name] for each in chosen) / len(chosen)) / 2 for name in own}, strict=False)
    state["chosen"] = state.get("chosen", 0) + len(chosen)
    return {"chosen": state["chosen"]}


def uploading(model, batches, optimizer, upload, node, step):
    """Uploads whose size depends on the peer and the step."""
    sgd(model, batches, optimizer)
    upload["id"], upload["padding"] = torch.full((2,), node + 1.0), torch.zeros(5000 * ((node + step) % 3))


def telling(model, neighbours, node):
    average(model, neighbours)
    return {f"{node}_from_{each.id}": each.upload["id"][0] for each in neighbours}


def nan_upload(model, batches, optimizer, upload, node):
    sgd(model, batches, optimizer)
    upload["id"] = torch.full((1,), torch.nan if node == 1 else 1.0)


CALLS = []


def counting(model, neighbours):
    CALLS.append(1)
    next(model.parameters()).data += len(CALLS) / 100


def data_update(model, batches, optimizer, local_data):
    sgd(model, batches, optimizer)
    return {"labels": sum(y for _, y in local_data)}


def summing_step(model, batch, local_data):
    return {"loss": F.cross_entropy(model(batch[0]), batch[1]), "labels": next(iter(DataLoader(local_data, len(local_data))))[1].sum()}


def one_class_each():
    def one(label):
        return TensorDataset(torch.rand(40, 5), torch.full((40,), label))

    return {"train": [one(label) for label in range(4)], "test": [one(label) for label in range(4)]}


def marking(model, batch, state, node):
    state["mark"] = state.get("mark", 0) + node + 1
    return F.cross_entropy(model(batch[0]), batch[1])


def marks(model, batches, state, node):
    return {"top_1": state.get("mark", 0), "loss": node, "samples_seen": len(batches.dataset)}


def signed(model, batch):
    loss = F.cross_entropy(model(batch[0]), batch[1])
    loss.backward()
    for each in model.parameters():
        each.grad.sign_()
    return loss.detach()


def by_ids(models, f, nodes):
    weights = torch.as_tensor(nodes + 1.0, dtype=models.dtype)
    return weights @ models / weights.sum()


def variance(model):
    return {"variance": model[2].running_var.mean()}


def hearing(model, batch, received):
    return {"loss": F.cross_entropy(model(batch[0]), batch[1]), "variance": received["variance"]}


async def quasi_global(block, x, momentum):
    new = block.descended(x.clone()) - 0.9 * momentum
    new = new + await block.pull(new)
    return new, 0.9 * momentum + 0.1 * (x - new)


class InState(GossipMethod):
    async def step(self, block, x, state):
        x, momentum = await quasi_global(block, x, state.get("m", 0.0) * state.get("decay", 1.0))
        return x, {"m": momentum, "decay": 0.9 * state.get("decay", 1.0)}


class OnSelf(GossipMethod):
    momentum_of_models = 0.0

    async def step(self, block, x, state):
        x, self.momentum_of_models = await quasi_global(block, x, self.momentum_of_models)
        return x, state


class Twice(GossipMethod):
    async def step(self, block, x, state):
        x = block.descended(x)
        x = x + await block.pull(x)
        return x + await block.pull(x, self.sends[-1]), state


class TwiceDeclared(Twice):
    sends = ("parameters", "second")


class ServerOnSelf(FedAvg):
    def __init__(self, job, **base):
        super().__init__(job, **base)
        self.history, self.learner = [], job.learner

    def mean_update(self, step, updates, weights):
        self.history.append(super().mean_update(step, updates, weights))
        return sum(self.history) / len(self.history)


class CommonNames(FedAvg):
    """kuiper's algorithms assign these names too, but on other objects."""

    def __init__(self, job, **base):
        super().__init__(job, **base)
        self.factor, self.loss, self.state = torch.ones(()), [], {"rounds": 0}

    def mean_update(self, step, updates, weights):
        self.loss.append(step)
        self.state["rounds"] += 1
        return super().mean_update(step, updates, weights) * self.factor.mul_(0.6) / (len(self.loss) + self.state["rounds"])


class WorkersOnSelf(ParameterServer):
    replies = 0

    async def send_reply(self, link, request, rows, columns, feedback):
        self.replies += 1
        await super().send_reply(link, request, rows / self.replies, columns, feedback)


class StatefulWorkers(WorkersOnSelf):
    stateful = True


def assigning_mix(model, neighbours):
    model[2].running_var = model[2].running_var.clone()
    average(model, neighbours)


def assigning_step(model, batch):
    """Undo the effect of an extra forward pass on the statistics."""
    before = model[2].running_mean.clone(), model[2].running_var.clone()
    model(2 * batch[0])
    model[2].running_mean, model[2].running_var = before
    return F.cross_entropy(model(batch[0]), batch[1])


def assigning_update(model, batches, optimizer):
    for batch in batches:
        optimizer.zero_grad()
        assigning_step(model, batch).backward()
        optimizer.step()


def mean_of_state_dicts(model, neighbours):
    own = model.state_dict()
    assert all(list(each.weights) == list(own) and each.weights["2.num_batches_tracked"] == own["2.num_batches_tracked"] for each in neighbours)
    model.load_state_dict({name: (own[name] + sum(each.weights[name] for each in neighbours)) / 3 for name in own})


def partly_frozen():
    model = net()
    model[1].requires_grad_(False).register_buffer("constant", torch.ones(3))
    return model


def mean_of_sent(model, neighbours):
    own = model.state_dict()
    model.load_state_dict({name: (own[name] + sum(each.weights[name] for each in neighbours)) / 3 for name in neighbours[0].weights})


def numbered(client=None):
    samples = TensorDataset(torch.arange(200.0 if client is None else 40.0)[:, None].repeat(1, 2) / 200, torch.arange(200 if client is None else 40) % 2)
    return samples, samples


def splitting_step(model, batch, local_data):
    part, _ = torch.utils.data.random_split(local_data, [30, 10])
    x, y = next(iter(DataLoader(part, 30)))
    return {"loss": F.cross_entropy(model(x), y), "distinct": len(x.unique(dim=0))}


def restoring(model, neighbours, changed=""):
    own = {name: each + (name == changed) for name, each in model.state_dict().items()}
    model.load_state_dict(neighbours[0].weights)
    model.load_state_dict(own)


def tallying(model, neighbours, state, size):
    state["calls"] = state.get("calls", 0) + next(model.parameters()).new_ones(size)
    return {"calls": state["calls"][0]}


def identity(model, batches, node, local_data):
    return {"top_1": node, "first_target": int(local_data[0][1])}
