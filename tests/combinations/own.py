"""The user's side of the generated jobs: models, data, losses, steps and metrics in plain PyTorch.

`of` names a built-in choice as a spec does. A function with that argument returns the same thing as the user's own object.
"""

import functools
import json
import math

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, RandomSampler, Subset, TensorDataset

from kuiper import registry
from kuiper.config.instantiate import offer

WIDTH, CLIENTS = 6, 6


class Net(nn.Module):
    """A small model of one kind, for the inputs and targets of any task."""

    def __init__(self, shape, classes, tokens, per_token, kind, masks=False, log_softmax=False, running=False, pair=False):
        super().__init__()
        self.pair = pair
        self.per_token, self.log_softmax = per_token and not masks, log_softmax
        self.outputs = (classes, *shape[1:]) if masks else (classes,)
        self.first = nn.Embedding(tokens, WIDTH) if tokens else nn.Linear(math.prod(shape), 2 * WIDTH, bias=False)
        self.first.requires_grad_(kind != "frozen")
        self.norm = nn.BatchNorm1d(WIDTH) if kind == "batch_norm" else nn.Identity()
        self.dropout = nn.Dropout(0.3) if kind == "dropout" else nn.Identity()
        self.recurrent = nn.GRU(WIDTH, WIDTH, batch_first=True) if kind == "recurrent" else None
        self.second, self.third = nn.Linear(WIDTH, WIDTH), nn.Linear(WIDTH, WIDTH)
        if kind == "tied":
            self.third.weight = self.second.weight
        self.register_buffer("center", torch.zeros(WIDTH) if running else None)
        self.head = nn.Linear(WIDTH, math.prod(self.outputs))

    def forward(self, x):
        x = self.first(x.flatten(1)).unflatten(1, (2, WIDTH)) if x.is_floating_point() else self.first(x)
        x = self.dropout(self.norm(x.transpose(1, 2)).transpose(1, 2).tanh())
        if self.center is not None:
            if self.training:
                self.center.copy_(0.9 * self.center + 0.1 * x.detach().mean((0, 1)))
            x = x - self.center
        x = self.recurrent(x)[0] if self.recurrent else x
        x = x + self.third(self.second(x).tanh()).tanh()
        x = self.head(x) if self.per_token else self.head(x.mean(1)).unflatten(1, self.outputs)
        x = x.log_softmax(1) if self.log_softmax else x
        return (-x, x) if self.pair else x


def logits(outputs):
    """Return the item that `predictions: 1` names."""
    return outputs[1] if isinstance(outputs, tuple) else outputs


def _function(group, of):
    name, parameters = registry.split(of)
    return registry.function(registry.table(group)[name] | parameters)


def network(shape, classes, tokens, per_token, causal, of):
    if "kind" in of:
        return Net(shape, classes, tokens, per_token, **of)
    return offer(_function("model", of), shape, classes, tokens=tokens, per_token=per_token, causal=causal)


class Wrapped(nn.Module):
    """Any model as the user's own class. With targets, it returns its loss too."""

    def __init__(self, shape, classes, tokens, per_token, causal, of, loss):
        super().__init__()
        self.net, self.loss = network(shape, classes, tokens, per_token, causal, of), loss

    def forward(self, x, y=None):
        outputs = self.net(x)
        return outputs if y is None else (loss(outputs, y, self.loss), logits(outputs))


@functools.cache
def _built_in(of, seed, targets):
    return offer(_function("dataset", json.loads(of)), seed, targets=targets)


def dataset(seed, of, targets):
    """Return the arguments of `from_torch` for a built-in dataset, or for images with masks if `of` is None."""
    if of is None:
        x = torch.randn(120, 1, 4, 4, generator=torch.Generator().manual_seed(seed))
        y = x[:, 0].round().clamp(-1, 1).long() + 1
        return {"train": TensorDataset(x[:96], y[:96]), "test": TensorDataset(x[96:], y[96:]), "classes": 3,
                "train_clients": torch.arange(96) % CLIENTS}
    data = _built_in(json.dumps(of), seed, targets)
    train, test = (TensorDataset(*part.take(torch.arange(len(part)).numpy())) for part in (data.train, data.test))
    return {"train": train, "test": test, "classes": data.classes, "tokens": data.vocabulary,
            "train_clients": data.train_clients, "test_clients": data.test_clients}


def client_dataset(client, seed, of, targets, clients):
    """Return a share of a dataset. The training sets differ in size."""
    whole = dataset(seed, of, targets)
    train, test = (range(client, len(whole[part]), clients) for part in ("train", "test"))
    return {"train": Subset(whole["train"], train[client % 3 :]), "test": Subset(whole["test"], test),
            "classes": whole["classes"], "tokens": whole.get("tokens")}


def _one_hot(outputs, y):
    return F.one_hot(y, outputs.shape[1]).to(outputs.dtype)


LOSSES = {
    "classification cross_entropy": F.cross_entropy,
    "classification nll": F.nll_loss,
    "classification mse": lambda outputs, y: F.mse_loss(outputs, _one_hot(outputs, y)),
    "classification bce": lambda outputs, y: F.binary_cross_entropy_with_logits(outputs, _one_hot(outputs, y)),
    "binary bce": lambda outputs, y: F.binary_cross_entropy_with_logits(outputs[:, 1] - outputs[:, 0], y.to(outputs.dtype)),
    "language cross_entropy": lambda outputs, y: F.cross_entropy(outputs.flatten(0, 1), y.flatten(), reduction="sum") / (y >= 0).sum().clamp(min=1),
    "regression mse": F.mse_loss,
    "segmentation cross_entropy": F.cross_entropy,
    "tagging bce": F.binary_cross_entropy_with_logits,
}


def loss(outputs, targets, name):
    return LOSSES[name](logits(outputs).float(), targets)


def _mean_iou(outputs, y):
    predicted, true = (F.one_hot(each.flatten(), outputs.shape[1]).bool() for each in (outputs.argmax(1), y))
    return 100 * ((predicted & true).sum(0).double() / (predicted | true).sum(0)).nanmean()


def _accuracy(outputs, y):
    return 100 * (outputs.argmax(1) == y).double().mean()


def _tag_accuracy(outputs, y):
    if y.shape[1] == 1:
        return 100 * ((outputs > 0) == (y > 0)).double().mean()
    return 100 * y.gather(1, outputs.argmax(1, True)).double().sum() / y.any(1).sum()  # undefined without any tag


METRICS = {
    "classification": ("top_1", _accuracy),
    "binary": ("top_1", _accuracy),
    "language": ("perplexity", lambda outputs, y: loss(outputs, y, "language cross_entropy").double().exp()),
    "regression": ("rmse", lambda outputs, y: F.mse_loss(outputs, y).sqrt()),
    "segmentation": ("mean_iou", _mean_iou),
    "tagging": ("top_1", _tag_accuracy),
}
"""The primary metric of each task: its name and its function."""


def metric(predictions, targets, task):
    return METRICS[task][1](predictions, targets)


def personal_model(model, node):
    """Leave every client the model that the algorithm has for it."""


def evaluate(model, batches, task, name):
    outputs, targets = map(torch.cat, zip(*((logits(model(x)), y) for x, y in batches)))
    return {METRICS[task][0]: metric(outputs, targets, task), "loss": loss(outputs, targets, name)}


def train_step(model, batch, name):
    return loss(model(batch[0]), batch[1], name)


def distilling_step(model, batch, global_model, name):
    """The plain step, written as a method whose extra term has the weight 0."""
    return train_step(model, batch, name) + 0 * train_step(global_model, batch, name)


def stateful_step(model, batch, state, name):
    state["calls"] = state.get("calls", 0) + 1
    return {"loss": train_step(model, batch, name) * (1 + 1 / state["calls"]) / 2, "calls": state["calls"]}


def local_update(model, batches, optimizer, name):
    losses = []
    for batch in batches:
        optimizer.zero_grad()
        losses.append(train_step(model, batch, name))
        losses[-1].backward()
        optimizer.step()
    return torch.stack(losses).mean().detach()


def exchanging_update(model, batches, optimizer, received, upload, name):
    for group in optimizer.param_groups:
        group["weight_decay"] = float(received.get("decay", 0))
    upload["loss"], upload["batches"] = local_update(model, batches, optimizer, name), torch.tensor(len(batches))
    return upload["loss"]


def _loaded(model, dataset, size, sampler=None):
    device = next(model.parameters()).device
    return ([each.to(device) for each in batch] for batch in DataLoader(dataset, size, sampler=sampler))


def loader_update(model, batches, optimizer, local_data, name):
    """Train on as many samples as `batches` has, from a DataLoader over `local_data`."""
    sampler = RandomSampler(local_data, replacement=True, num_samples=len(batches.sampler))
    return local_update(model, _loaded(model, local_data, batches.batch_size, sampler), optimizer, name)


def exchanging_loader_update(model, batches, optimizer, local_data, received, upload, state, name):
    state["calls"] = state.get("calls", 0) + 1
    for group in optimizer.param_groups:
        group["weight_decay"] = float(received.get("decay", 0)) / state["calls"]
    upload["loss"] = loader_update(model, batches, optimizer, local_data, name)
    return upload["loss"]


def loader_evaluate(model, batches, task, name):
    return evaluate(model, _loaded(model, batches.dataset, batches.batch_size), task, name)


def reporting_update(model, batches, optimizer, exchange, received, upload, name):
    if exchange == 2:
        return exchanging_update(model, batches, optimizer, received, upload, name)
    upload["loss"] = train_step(model, next(iter(batches)), name).detach()


def reading_reports(model, clients, global_model, state, exchange):
    if exchange == 2:
        return server_update(model, clients, global_model, state)
    state["loss"] = sum(client.upload["loss"] for client in clients) / len(clients)


def answering_reports(model, state, client, exchange):
    return server_message(model, state, client) if exchange == 2 else {}


def server_message(model, state, client):
    return {"decay": (state["loss"].nan_to_num().tanh().abs() + client + torch.rand(())) / 100} if state else {}


def sending_message(model, client, send):
    name, first = next((name, each) for name, each in model.named_parameters() if each.requires_grad)
    send[name] = first * (1 - (client + torch.rand(())) / 100)


def sending_before_reports(model, state, client, exchange, send):
    return answering_reports(model, state, client, exchange) if exchange == 2 else sending_message(model, client, send)


def server_select(available, generator, count):
    return generator.permutation(available)[:count]


def server_update(model, clients, global_model, state):
    """Move the model by a random part of the first client's change, and keep a running mean of the uploads."""
    state["loss"] = (state.get("loss", 0) + sum(client.upload.get("loss", torch.ones(())) for client in clients) / len(clients)) / 2
    part, before = torch.rand(()) * state["loss"].nan_to_num().tanh() / 10, global_model.state_dict()
    for name, parameter in model.named_parameters():
        if name in clients[0].weights:
            parameter.data += part * (clients[0].weights[name] - before[name])
    return {"part": part, "rejected": [clients[-1].id]}


@torch.no_grad()
def peer_update(model, neighbours, state):
    """Move a random part of the way to each neighbour, less so at each exchange."""
    state["exchanges"] = state.get("exchanges", 0) + 1
    tensors = model.state_dict()
    for each in neighbours:
        part = each.mixing_weight * torch.rand(()) / state["exchanges"]
        for name, values in each.weights.items():
            if values.is_floating_point():
                tensors[name].lerp_(values, part.to(values.dtype))
    return {"neighbours": len(neighbours)}


def idle(model, clients):
    pass


def weighted_mean(model, clients):
    total = sum(client.samples for client in clients)
    mean = {name: sum(client.weights[name].double() * client.samples for client in clients) / total for name in clients[0].weights}
    model.load_state_dict(mean, strict=False)
