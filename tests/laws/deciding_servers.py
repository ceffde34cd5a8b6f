"""Methods in which the server decides the round, and a small job for them. The functions import no kuiper."""

import copy
import itertools

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

SIZES = [16, 8, 16, 4, 8]
"""Each divides the batch size, so every batch gives the gradient of a client's whole data."""
CLIENTS, BATCH, STEPS, LR, ROUNDS = len(SIZES), 16, 2, 0.3, 6


def fn(function, **arguments):
    return {"_target_": f"{__name__}.{function}", **arguments}


def algorithm(name="fedavg", **parameters):
    return {name: {"clients_per_round": CLIENTS, "local_steps": STEPS, **parameters}}


JOB = {"algorithm": algorithm(), "num_workers": CLIENTS, "dataset": fn("data"), "model": fn("Net"), "partition": fn("in_order"), "clock": "virtual",
       "batch_size": BATCH, "optimizer": {"sgd": {"lr": LR}}, "rounds": ROUNDS, "eval_interval": 3, "self_check": False}
FEDBUFF = {"fedbuff": {"buffer": 1, "concurrency": CLIENTS, "local_steps": STEPS}}


def data():
    generator = torch.Generator().manual_seed(0)
    y = torch.randint(3, (sum(SIZES) + 40,), generator=generator)
    x = torch.randn(len(y), 4, generator=generator) + F.one_hot(y, 4)
    return TensorDataset(x[:-40], y[:-40]), TensorDataset(x[-40:], y[-40:])


def in_order(labels, n, generator):
    return list(torch.arange(sum(SIZES)).split(SIZES))


def silo(client):
    train, test = data()
    return TensorDataset(*train[in_order(None, None, None)[client]]), test


class Net(nn.Module):
    """It has 43 parameters, and always the same initial ones."""

    def __init__(self):
        super().__init__()
        self.body, self.head, self.temperature, self.shift = nn.Linear(4, 5), nn.Linear(5, 3), 1.0, torch.zeros(3)
        for index, each in enumerate(self.parameters()):
            each.data = torch.randn(each.shape, generator=torch.Generator().manual_seed(index)) / 2

    def forward(self, x):
        return self.head(self.body(x).tanh()) / self.temperature + self.shift


def tied_net():
    model = nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Linear(4, 4), nn.Linear(4, 3))
    model[2].weight = model[0].weight
    model[3].bias.requires_grad_(False)
    return model


def flat(tensors):
    return torch.cat([each.detach().flatten() for each in tensors.values()])


def train(model, batches, optimizer):
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


def score(model, batches):
    return {"loss": sum(F.cross_entropy(model(x), y, reduction="sum") for x, y in batches) / len(batches.dataset)}


def score_kept(model, batches, state):
    model.load_state_dict(state.get("model", model.state_dict()))
    return score(model, batches)


# ShapFed: a client starts from g w + (1 - g) w_i, and is scored with its model after local training.


def contributions(model, clients, global_model, state):
    before = flat(global_model.state_dict())
    for client in clients:
        similarity = F.cosine_similarity(flat(client.weights) - before, flat(model.state_dict()) - before, 0)
        state[client.id] = (1 + similarity.item()) / 2, client.weights


def blend(model, state, client, send):
    share, own = state.get(client, (1, {}))
    send.update({name: share * model.state_dict()[name] + (1 - share) * each for name, each in own.items()})


def train_and_keep(model, batches, optimizer, state):
    train(model, batches, optimizer)
    state["model"] = copy.deepcopy(model.state_dict())


# AsyncDrop's server: each arriving model is mixed in with weight 0.5.


def mix_half(model, clients, global_model):
    [client] = clients
    model.load_state_dict({name: (each + client.weights[name]) / 2 for name, each in global_model.state_dict().items()})
    return {"staleness": client.staleness}


# Fair yet equal: everyone at first, then 40% by their contributions. A client is scored with the last model that it got.


def explore(model, clients, global_model, state):
    if not state.get("is_over"):
        before = state.get("scores", torch.zeros(CLIENTS))
        contributions(model, clients, global_model, found := {})
        state["scores"] = (before + torch.tensor([share for share, _ in found.values()])) / 2
        state["is_over"] = bool((state["scores"] - before).abs().max() < 0.25)


def by_contribution(available, state, generator):
    if not state.get("is_over"):
        return available
    return generator.choice(available, round(0.4 * CLIENTS), replace=False, p=state["scores"].double().softmax(0).numpy())


class KeepAndTrain:
    def __init__(self):
        self.optimizer = None

    def __call__(self, model, batches, state):
        state["model"] = copy.deepcopy(model.state_dict())
        self.optimizer = self.optimizer or torch.optim.SGD(model.parameters(), LR, momentum=0.5)
        train(model, batches, self.optimizer)


# FedaGrac's sampling: with replacement, in proportion to the clients' sizes. The number of local steps is random.


def with_replacement(available, samples, generator):
    return generator.choice(available, 4, p=samples[available] / samples[available].sum())


def random_steps(node, step):
    return int(abs(5 + torch.randn((), generator=torch.Generator().manual_seed(100 * step + node))))


def train_randomly(model, batches, optimizer, node, step):
    train(model, itertools.islice(batches, random_steps(node, step)), optimizer)


# FedGloSS: clients start from an ascent step along the previous pseudo-gradient.


def pseudo_gradient(model, clients, global_model, state):
    state.update({name: each - model.state_dict()[name] for name, each in global_model.state_dict().items()})


def ascend(model, state, send):
    send.update({name: model.state_dict()[name] + 0.2 * each / flat(state).norm() for name, each in state.items()})


# Single behaviours.


def fixed(available, ids):
    return ids


def rotating(available, calls):
    calls.append(0)
    return {len(calls) % CLIENTS, 0}


class Rotating:
    def __init__(self):
        self.calls = []

    def __call__(self, available):
        return rotating(available, self.calls)


def writing(available, state):
    state["last"] = 1
    return available


def counting(model, calls):
    calls.append(0)
    model.temperature += 1
    return {"calls": len(calls), "temperature": model.temperature}


class Counting:
    def __init__(self):
        self.calls = []

    def __call__(self, model):
        return counting(model, self.calls)


def echo(model, batches, optimizer, received):
    train(model, batches, optimizer)
    return received


def score_with_message(model, batches, received):
    return score(model, batches) | received


def unchanged(model, client, send):
    send.update(model.state_dict())


def scaled(model, client, send):
    send["body.weight"] = model.body.weight * client / 4
    return {"sent": send["body.weight"].sum().item()}


def compare_with_message(model, batches, optimizer, global_model, received):
    errors = [abs(each.body.weight.sum().item() - received["sent"]) for each in (model, global_model)]
    train(model, batches, optimizer)
    return {"error": sum(errors)}


def to_zero(rows, model):
    return -model.expand_as(rows)


def ones(model, send, name, shape):
    send[name] = torch.ones(shape)


def in_place(model, message):
    model.head.bias.data += 1
    return message


def describe(model, clients, step):
    return {"clients": len(clients), "gap": abs(step - 3), "last_norm": flat(clients[-1].weights).norm()}


def count_up(model, batches, step):
    """Leave the round in which the client was asked in a weight."""
    model.head.bias.data.fill_(step)


def asked_in(model, clients, step):
    return {"error": max(abs(client.weights["head.bias"][0] + client.staleness - step) for client in clients)}


def score_named_like_the_servers(model, batches):
    return {"server_cost": 7.0}


def calibrate(model, clients, hook=False):
    model.temperature = 3.0
    model.shift[0] += 0.25
    if hook:
        model.register_forward_hook(lambda *_: None)


def mean_with_scale(updates, f, scale):
    return updates.mean(0)
