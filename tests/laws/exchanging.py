"""Methods with several exchanges in a round, or with asynchronous clients that keep state. They import no kuiper."""

import os

import torch
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.data import DataLoader

from tests.laws.deciding_servers import LR, score, train


def fn(function, **arguments):
    return {"_target_": f"{__name__}.{function}", **arguments}


def gradient(model, batch):
    return parameters_to_vector(torch.autograd.grad(F.cross_entropy(model(batch[0]), batch[1]), list(model.parameters())))


def descend(model, batches, offset, lr=LR):
    for batch in batches:
        vector_to_parameters(parameters_to_vector(model.parameters()).detach() - lr * (gradient(model, batch) + offset), model.parameters())


# FedDANE's correction: clients report a gradient, and then train with the cohort's mean in place of their own.


def report_then_train(model, batches, optimizer, exchange, state, received, upload):
    if exchange == 1:
        state["own"] = upload["g"] = gradient(model, next(iter(batches)))
        for each in model.parameters():  # This must be undone.
            each.data.zero_()
    else:
        descend(model, batches, received["g"] - state["own"])


class ReportThenTrain:
    def __call__(self, model, batches, exchange, received, upload):
        if exchange == 1:
            self.own = upload["g"] = gradient(model, next(iter(batches)))
        else:
            descend(model, batches, received["g"] - self.own)


def average(model, clients, state, exchange):
    if exchange == 1:
        assert not any(each.weights for each in clients)
        state["g"] = sum(each.samples * each.upload["g"] for each in clients) / sum(each.samples for each in clients)


def mean_gradient(model, state, exchange):
    return {} if exchange == 1 else {"g": state["g"]}


def shrunk_and_mean_gradient(model, state, exchange, client, send):
    if exchange == 1:
        send.update({name: each * (1 - client / 10) for name, each in model.state_dict().items()})
    return mean_gradient(model, state, exchange)


# Reports that change nothing.


def train_in_each(model, batches, optimizer, exchange, upload):
    train(model, batches, optimizer)
    upload["one"] = torch.ones(1)


def report_loss(model, batches, optimizer, exchange, upload, local_data, own_loader, grad_mode=False):
    if exchange == 2:
        return train(model, batches, optimizer)
    with torch.set_grad_enabled(grad_mode):
        upload["l"] = sum(F.cross_entropy(model(x), y) for x, y in (DataLoader(local_data, 4) if own_loader else batches))[None]


SHARED = {"calls": 0}


def counting_globally(model, batches, exchange, slows):
    if exchange == 2:
        SHARED["calls"] += 1
        descend(model, batches, 0, LR / SHARED["calls"] if slows else LR)


def train_once(model, batches, optimizer):
    train(model, batches, optimizer)


def idle(model, clients):
    pass


# Numbers, draws and faults.


def telling(model, batches, exchange, step, upload, node, fails=()):
    upload["draw"], upload["node"] = torch.rand(()), float("nan" if [exchange, node] == list(fails) else node)
    return {f"in_{exchange}": step, "exchange": exchange} | ({"loss": 7.0} if exchange == 3 else {})


def listing(model, clients, exchange):
    found = {"clients": len(clients), "draw": clients[0].upload["draw"], "own_draw": torch.rand(()), "seconds": clients[0].seconds,
             "nodes": sum(each.upload["node"] for each in clients)}
    return {f"{name}_{exchange}": value for name, value in found.items()}


def stepping(model, clients):
    model.head.bias.data += 1


def always_sending(model, send):
    send["head.bias"] = torch.ones(3)


def with_default(model, clients, exchange=5):
    pass


def dying(model, batches, optimizer, exchange, step, node, marker):
    if (step, exchange, node) == (2, 2, 2) and not os.path.exists(marker):
        open(marker, "w").close()
        os._exit(9)
    train(model, batches, optimizer)


# After FedQS: asynchronous clients keep a rate, adapt it to the server's numbers, and upload a weight for their model.


def adapt(model, batches, state, received, upload):
    state["lr"] = 0.9 * state.get("lr", LR) + received["boost"].item()
    descend(model, batches, 0, state["lr"])
    upload["lr"] = torch.tensor([state["lr"]])


class Adapt:
    def __init__(self):
        self.kept = {}

    def __call__(self, model, batches, received, upload):
        adapt(model, batches, self.kept, received, upload)


def boost_for(model, state, step, client):
    return {"boost": torch.tensor([step / 100 / (1 + state.get(client, 0))])}


def boost(model, step):
    return {"boost": torch.tensor([step / 100])}


def weigh_by_rate(model, clients, state):
    total = sum(each.upload["lr"] for each in clients)
    model.load_state_dict({name: sum(each.upload["lr"] * each.weights[name] for each in clients) / total for name in clients[0].weights})
    state.update({each.id: state.get(each.id, 0) + 1 for each in clients})


def kept_rate(model, batches, state):
    return {"rate": state.get("lr", LR), **score(model, batches)}


def growing(model, batches, optimizer, upload, step, values):
    train(model, batches, optimizer)
    upload["padding"] = torch.zeros(values * step)
