"""Sites that disagree, and the functions of methods that give each site a model of its own.

Each site shifts the labels and turns the features in its own way, so a wrong model or a wrong sample scores near chance.
Feature 0 is the number of the site. The model ignores it, and tests read the owner of a sample from it.
"""

import copy

import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import ConcatDataset, DataLoader, TensorDataset

from kuiper.algorithms.federated import FedAvg

SITES, CLASSES, FEATURES, TRAIN, LR = 3, 3, 6, 24, 0.5


def samples(site, part):
    count = {"train": TRAIN, "test": 15 + site, "validation": 7 + site}[part]
    draw = torch.Generator().manual_seed(100 * site + len(part))
    y = torch.arange(count) % CLASSES
    x = 2 * torch.eye(FEATURES)[2 * y] + 0.8 * torch.randn(count, FEATURES, generator=draw)
    return torch.cat([torch.full((count, 1), float(site)), x.roll(2 * (site // 2), 1)], 1), (y + site) % CLASSES


def per_site(part):
    return [TensorDataset(*samples(site, part)) for site in range(SITES)]


def joined(part):
    return TensorDataset(*map(torch.cat, zip(*(samples(site, part) for site in range(SITES)))))


def natural():
    return per_site("train"), per_site("test")


def with_validation(sites=SITES):
    validation = per_site("validation")[:sites]
    if sites < SITES:  # A list needs one set per client.
        validation = ConcatDataset(validation)
        validation.client_ids = [site for site, part in enumerate(validation.datasets) for _ in range(len(part))]
    return {"train": per_site("train"), "test": per_site("test"), "validation": validation}


def validated_on_tests():
    return with_validation() | {"validation": per_site("test")}


def with_unowned_validation():
    return with_validation() | {"validation": joined("validation")}


def common():
    return joined("train"), joined("test")


def grouped(shared=False):
    """If `shared`, the last site also holds all samples of the first."""
    groups = [list(range(TRAIN * site, TRAIN * (site + 1))) for site in range(SITES)]
    return *common(), [*groups[:-1], groups[-1] + groups[0] * shared]


def of_client(client):
    return per_site("train")[client], per_site("test")[client]


class Net(nn.Module):
    def __init__(self, norm=False):
        super().__init__()
        self.body = nn.Sequential(nn.Linear(FEATURES, 8), nn.BatchNorm1d(8) if norm else nn.Identity(), nn.Tanh())
        self.head = nn.Linear(8, CLASSES)
        self.own_head = None

    def forward(self, x):
        features = self.body(x[:, 1:])
        return self.head(features) if self.own_head is None else nn.functional.linear(features, *self.own_head)


def train(model, batches, pull=None):
    """Take a step of SGD per batch. `pull` is (mu, a model) for a proximal term."""
    optimizer = torch.optim.SGD(model.train().parameters(), LR)
    for x, y in batches:
        optimizer.zero_grad()
        loss = cross_entropy(model(x), y)
        if pull:
            loss = loss + pull[0] / 2 * sum(((a - b.detach()) ** 2).sum() for a, b in zip(model.parameters(), pull[1].parameters()))
        loss.backward()
        optimizer.step()
    return model


def scores(model, x, y):
    with torch.no_grad():
        outputs = model.eval()(x)
    return {"top_1": 100 * (outputs.argmax(1) == y).double().mean().item(), "loss": cross_entropy(outputs, y).item()}


def keep_weights(model, clients, state):
    state.update({client.id: dict(client.weights) for client in clients})


def send_own(model, state, client, send):
    send.update(state.get(client, {}))


def send_halved(model, send):
    send.update({name: each / 2 for name, each in model.state_dict().items()})


def own_message(model, state, client):
    return state.get(client, {})


def train_in_state(model, batches, state):
    train(model, batches)
    state["model"] = copy.deepcopy(model.state_dict())


def train_own_loader(model, batches, local_data):
    train(model, DataLoader(local_data, 5, drop_last=True))


def train_attribute(model, batches):
    model.own_head = None
    train(model, batches)
    model.own_head = model.head.weight.detach().clone(), model.head.bias.detach().clone()


def evaluate_state(model, batches, state):
    return evaluate_received(model, batches, state.get("model"))


def evaluate_node(model, batches, node):
    return evaluate_received(model, batches, None)


def evaluate_received(model, batches, received):
    if received:
        model.load_state_dict(received)
    return scores(model, *map(torch.cat, zip(*batches)))


class PrivateHead(FedAvg):
    @staticmethod
    def private_tensors(module, options):
        return ["head.weight", "head.bias"]
