"""Methods with their own server step and messages, as people write them. This file does not import kuiper."""

import copy

import numpy as np
import torch
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from tests.laws.own_steps import CLASSES, net, tensors

CALLS = []
"""What the recording functions have seen."""


def train(model, batches, optimizer, penalty=lambda x, y: 0):
    for x, y in batches:
        optimizer.zero_grad()
        loss = F.cross_entropy(model(x), y) + penalty(x, y)
        loss.backward()
        optimizer.step()
    return loss.detach()


def client(model, batches, optimizer, received, upload, state):
    """Pull the logits towards the server's mean logits of each class, and upload this client's."""
    pull = (lambda x, y: F.mse_loss(model(x), received["means"][y])) if received else lambda x, y: 0
    loss = train(model, batches, optimizer, pull)
    x, y = next(iter(batches))
    upload["sums"] = torch.zeros(CLASSES, CLASSES, device=x.device).index_add(0, y, model(x).detach())
    upload["counts"] = y.bincount(minlength=CLASSES)
    state["rounds"] = state.get("rounds", 0) + 1
    return {"loss": loss, **({"pulled": 1} if received else {})}


def server(model, clients, state, aggregate):
    means = aggregate([each.upload["sums"] / each.upload["counts"].clamp(min=1)[:, None] for each in clients])
    state["means"] = 0.5 * state.get("means", means) + 0.5 * means
    if "0.weight" in clients[0].weights:
        model[0].weight.data += 0.01 * torch.randn_like(model[0].weight)
    return {"norm": state["means"].norm(), "rejected": [each.id for each in clients if each.upload["sums"].trace() < 0]}


def message(model, state):
    return {"means": state["means"]} if state else {}


def message_for(model, state, client):
    return {"means": state["means"] * (1 + client / 10) + 0.01 * torch.randn(CLASSES).to(state["means"])} if state else {}


def step(model, batch, received):
    x, y = batch
    return F.cross_entropy(model(x) + received["shift"], y)


def shift(model, step):
    return {"shift": torch.arange(CLASSES) * step / 10}


def step_of_round_one(model, batch):
    return step(model, batch, shift(model, 1))


def numbered(model, step, client):
    return {"means": torch.zeros(CLASSES, CLASSES), "number": torch.tensor(10 * step + client)}


def telling(model, batches, received, node, state):
    """Return a score that shows the arguments, or without a `number` the distance to the received means."""
    x, y = map(torch.cat, zip(*batches))
    distance = F.mse_loss(model(x), received["means"][y]) if received else 0
    return {"top_1": received.get("number", distance) + 1000 * node + 100 * state.get("rounds", 0)}


def without_state(model, batches, received, node):
    return telling(model, batches, received, node, {})


def plain_update(model, batches, optimizer):
    return train(model, batches, optimizer)


def rejecting(model, clients):
    return {"rejected": [each.id for each in clients if each.upload["value"][0] < 2]}


def nothing(model, clients):
    pass


def recording(model, clients, step, global_model):
    CALLS.append(copy.deepcopy({"step": step, "clients": clients, "after": model.state_dict(), "before": global_model.state_dict()}))


def constant_upload(model, batches, optimizer, node, upload, nan_at=None):
    upload["value"] = torch.full((3,), torch.nan if node == nan_at else node + 1.0, dtype=torch.float64)
    upload["half"], upload["id"], upload["odd"] = torch.full((1,), node + 1.0).bfloat16(), torch.tensor(node), torch.tensor([node % 2 == 1])
    if node % 2 == 0:
        upload["even"] = torch.ones(2, 2).T
    return train(model, batches, optimizer)


def faulty_client(model, batches, optimizer, upload, step, fault):
    if step == 3:
        upload["a"] = {"module": [model], "key": {(1, 2): 3}, "set": {1}, "long": [0] * 500_000}[fault]
    return train(model, batches, optimizer)


def tree_client(model, batches, optimizer, upload, node, step):
    """Upload a tree whose keys and shapes depend on the client and the round."""
    upload[7] = {"pair": (torch.full((2,), node + 1.0), np.full(3, node + 1.0)), "number": node + 1.0, "text": "a" * step, "none": None}
    upload["rows"] = [torch.ones(1 + step * (node == 2), 2)]
    return train(model, batches, optimizer)


def varying_client(model, batches, optimizer, received, upload, node, step):
    upload[node] = [torch.ones(3000 * ((node + step) % 3)), "text", np.arange(step)]
    return client(model, batches, optimizer, received, upload, {})


def sized_client(model, batches, optimizer, upload, node, step, sizes):
    upload["bytes"] = torch.zeros(sizes[step - 1][node], dtype=torch.uint8)
    return train(model, batches, optimizer)


def drifting(honest, count, state):
    """An attack that is ten times as far off in each round."""
    state["offset"] = 10 * state.get("offset", torch.ones(()))
    return (honest.mean(0) + state["offset"]).expand(count, -1)


def rated_client(model, batches, optimizer, received, step):
    if step > 1:
        optimizer.param_groups[0]["lr"] = received["lr"]
    return {"loss": train(model, batches, optimizer), **({"late": step} if step > 2 else {})}


def rated_step(model, batch, received, step):
    return F.cross_entropy(model(batch[0]), batch[1]) * (received["lr"] if step > 1 else 1)


def rating_server(model, clients, state, step):
    CALLS.append([each.samples for each in clients])
    state["lr"] = 0.1 / step


def whole_state(model, state):
    return state


def loading(model, clients, fresh=False):
    (net() if fresh else model).load_state_dict(clients[-1].weights)


def loading_loosely(model, clients):
    model.load_state_dict(clients[-1].weights, strict=False)


def faulty_server(model, clients, fault, aggregate, state):
    if fault == "head":
        model[-1].weight.data += 1
    if fault == "first":
        model[0].weight.data += 1
    if fault == "global":
        CALLS.append(None)
        model[-1].bias.data += len(CALLS)
    if fault == "nan":
        model[-1].bias.data += torch.nan
    if fault == "weights":
        return clients[0].weights
    if fault == "few":
        aggregate([client.weights["4.bias"] for client in clients[:2]])
    if fault == "dicts":
        aggregate([client.weights for client in clients])
    if fault == "object":
        state["head"] = model[-1]
    return {"rejected": [99]} if fault == "rejected" else model if fault == "model" else None


def overwriting(model, clients, step, how="mean", start=1, statistics=False):
    """Replace the parameters by the clients' mean or median from a round on."""
    names = clients[0].weights if statistics else dict(model.named_parameters())
    for name in names if step >= start else ():
        stacked = torch.stack([each.weights[name] for each in clients])
        model.state_dict()[name].copy_(stacked.mean(0) if how == "mean" else stacked.quantile(0.5, 0))


def overwriting_inexactly(model, clients, step):
    """As a function does that trains with nondeterministic kernels: its calls differ unless these are turned off."""
    overwriting(model, clients, step)
    if not torch.are_deterministic_algorithms_enabled():
        next(model.parameters()).data.mul_(1 + 0.1 * np.random.default_rng().uniform(0.5, 1))


def aggregating(model, clients, aggregate):
    model.load_state_dict({name: 0.9 * aggregate([each.weights[name] for each in clients]) for name in clients[0].weights})


def remembering(model, clients, state, size, counts_calls=False):
    state.update({each.id: each.weights for each in clients})
    state.setdefault("table", torch.zeros(size)).add_(1)
    if counts_calls:
        CALLS.append(None)
        state["table"][5] = 10 * (len(CALLS) % 2)


def halving(model, clients, global_model):
    for parameter, before in zip(model.parameters(), global_model.parameters()):
        parameter.data.lerp_(before, 0.5)
    for client in clients:
        client.weights["0.weight"].zero_()


def writing_global_model(model, clients, global_model):
    global_model.load_state_dict(clients[0].weights, strict=False)


class Head:
    """FedGH's server, which trains a layer on the clients' uploads."""

    def __init__(self, lr):
        self.head = torch.nn.Linear(CLASSES, CLASSES)
        torch.nn.init.eye_(self.head.weight)
        torch.nn.init.zeros_(self.head.bias)
        self.optimizer = torch.optim.Adam(self.head.parameters(), lr)

    def __call__(self, model, clients, state):
        for client in clients:
            self.optimizer.zero_grad()
            F.cross_entropy(self.head(client.upload["sums"]), torch.arange(CLASSES)).backward()
            self.optimizer.step()
        state["means"] = self.head.weight.detach()
        return {"norm": state["means"].norm()}


def misspelt_server(model, clients, states):
    states["calls"] = 1


def counting_message(model, state):
    state["calls"] = state.get("calls", 0) + 1
    return {}


def released_client(model, batches, optimizer, upload=False, received=None):
    assert upload is False and received is None
    return train(model, batches, optimizer)


def counting_net():
    model = net()
    model.calls = torch.nn.Parameter(torch.zeros(()), requires_grad=False)

    def count(module, inputs):
        module.calls.add_(module.training)

    model.register_forward_pre_hook(count)
    return model


def public_data():
    return torch.randn(3)


def with_public_data(model, clients, data, global_model):
    return {"data": data.sum(), "calls": model.calls - global_model.calls}


def frozen_net():
    model = net()
    model[0].requires_grad_(False)
    return model


def own_data(client):
    x, y = tensors()
    return TensorDataset(x[client:120:5], y[client:120:5]), TensorDataset(x[120 + client :: 5], y[120 + client :: 5])


def digits_net():
    nn = torch.nn
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Linear(32, 10))


def images():
    return [TensorDataset(torch.randn(count, 1, 28, 28, generator=torch.Generator().manual_seed(count)), torch.arange(count) % 10) for count in (90, 10)]
