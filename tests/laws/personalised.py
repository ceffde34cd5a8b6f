"""Sites that number the classes in their own ways, the functions of personalised methods, and a plain loop for them.

Every step uses all samples of a site, so the plain loop needs nothing from kuiper.
"""

import copy
import json

import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset

SITES, STEPS, LR = 3, 4, 0.5


def samples(site, part, spare=0):
    """Each site numbers the classes in its own way. Feature 0 is the sample's number, which the model ignores."""
    count = {"train": 24 + spare, "test": 30 + site, "validation": 20 + site}[part]
    draws = torch.Generator().manual_seed(100 * site + len(part))
    y = torch.arange(count) % 3
    x = 2 * torch.eye(6)[2 * y] + 0.9 * torch.randn(count, 6, generator=draws)
    return torch.cat([torch.arange(count)[:, None].float(), x], 1), (y + site) % 3


def unowned():
    """Copies of one sample, so that every way to match validation samples to a client gives the same score."""
    return [each[[0] * 6] for each in samples(0, "validation")]


def data(spare=0, validation="own"):
    parts = ("train", "test", "validation") if validation == "own" else ("train", "test")
    sets = {part: [TensorDataset(*samples(site, part, spare)) for site in range(SITES)] for part in parts}
    return sets | ({"validation": TensorDataset(*unowned())} if validation == "unowned" else {})


def common():
    """One test set for all, and the indices of each site's training samples."""
    train, test = (TensorDataset(*map(torch.cat, zip(*(samples(site, part) for site in range(SITES))))) for part in ("train", "test"))
    return train, test, [list(range(24 * site, 24 * site + 24)) for site in range(SITES)]


def of_client(client):
    return TensorDataset(*samples(client, "train")), TensorDataset(*samples(client, "test"))


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body, self.head = nn.Linear(6, 8), nn.Linear(8, 3)
        draws = torch.Generator().manual_seed(0)
        for each in self.parameters():
            each.data = 0.4 * torch.randn(each.shape, generator=draws)

    def forward(self, x):
        return self.head(self.body(x[:, 1:]).tanh())


@torch.enable_grad()
def train(model, x, y, anchor=None, steps=STEPS):
    for _ in range(steps):
        gradients = torch.autograd.grad(cross_entropy(model(x), y), list(model.parameters()))
        for each, gradient, fixed in zip(model.parameters(), gradients, (anchor or model).parameters()):
            each.data -= LR * (gradient + 0.1 * (each.data - fixed.data))
    return model


def normalised():
    net = Net()
    net.body = nn.Sequential(net.body, nn.BatchNorm1d(8))
    return net


def loads_statistics(model, node):
    """Give a client a whole model that depends only on its id."""
    model.load_state_dict(normalised().state_dict())
    model.body[1].running_mean.fill_(node + 1)


def brier(predictions, targets):
    return (predictions.softmax(1) - torch.eye(3)[targets]).square().sum(1).mean()


def accuracy(model, batches):
    x, y = map(torch.cat, zip(*batches))
    return 100 * (model(x).argmax(1) == y).double().mean().item()


def stacked(local_data):
    return map(torch.stack, zip(*local_data))


def keep_own(model, batches, local_data, state):
    own = copy.deepcopy(model)
    own.load_state_dict(state.get("own", model.state_dict()))
    state["own"] = train(own, *stacked(local_data)).state_dict()
    train(model, *stacked(local_data))


def loads(model, batches, state, name):
    model.load_state_dict(state.get("own", model.state_dict()))
    return {name: accuracy(model, batches)}


def copies(model, batches, state, name):
    return loads(copy.deepcopy(model), batches, state, name)


def loads_if_given(model, batches, name, state=None):
    return loads(model, batches, state or {}, name)


def adapts(model, batches, local_data, name):
    return {name: accuracy(train(model, *stacked(local_data)), batches)}


def breaks_at_site_1(model, node):
    if node == 1:
        for parameter in model.parameters():
            parameter.data.fill_(torch.nan)


def loads_own(model, state):
    model.load_state_dict(state.get("own", model.state_dict()))


def loads_received(model, received):
    model.load_state_dict(received or model.state_dict())


def fine_tunes(model, local_data):
    train(model, *stacked(local_data))


def returns_copy(model):
    return copy.deepcopy(model)


def tests_only(model, batches):
    return {"acc": accuracy(model, batches)}


def tests_own_if_kept(model, batches, state):
    return {"top_1": accuracy(model, batches)} | (loads(model, batches, state, "own_acc") if state else {})


def fails_at_site_1(predictions, targets):
    if len(targets) == 31:
        raise ValueError("only one class")
    return brier(predictions, targets)


def own_message(model, state, client):
    return state.get(client, {})


def prunes(model, batches, node):
    """A probe. The model that it leaves is nobody's."""
    model.body.weight.data[node::2] = 0
    return {"pruned_acc": accuracy(model, batches)}


def keep_weights(model, clients, state):
    for each in clients:
        state[each.id] = {name: value.clone() for name, value in each.state_dict().items()}


def send_own(model, state, client, send):
    send.update(state.get(client, {}))


def note_split(model, batches, node, path):
    numbers = [int(x[0]) for x, _ in batches.dataset]
    if len(numbers) == 8:
        with open(path, "a") as file:
            print(json.dumps([node, numbers]), file=file)
    return {"seen": len(numbers)}


def weights(model):
    return torch.nn.utils.parameters_to_vector(model.parameters()).detach()


def plain(method, sets, rounds):
    """Return the server's model and the clients' own models after each round, from round 0."""
    server, own, history = Net(), [Net() for _ in sets], []
    for _ in range(rounds + 1):
        starts = [copy.deepcopy(each if method in ("alone", "sent", "peers") else server) for each in own]
        for start, each in zip(starts, own if method == "head" else ()):
            start.head = copy.deepcopy(each.head)
        trained = [train(copy.deepcopy(start), *own_set) for start, own_set in zip(starts, sets)]
        history.append((copy.deepcopy(server), {"tuned": trained, "ditto": own, "state": own}.get(method, starts)))
        if method in ("ditto", "state"):
            anchor = server if method == "ditto" else None
            own = [train(copy.deepcopy(each), *own_set, anchor) for each, own_set in zip(own, sets)]
        else:
            own = trained
        change = sum(weights(after) - weights(before) for after, before in zip(trained, starts)) / len(sets)
        if method not in ("alone", "peers"):
            torch.nn.utils.vector_to_parameters(weights(server) + change, server.parameters())
        if method == "head":
            server.head = Net().head
    return history


@torch.no_grad()
def scores(models, sets, name):
    """Return one metric of each model on its set."""
    found = []
    for model, tensors in zip(models, sets, strict=True):
        pairs = [(model(x), y) for x, y in DataLoader(TensorDataset(*tensors), 7)]
        outputs, targets = map(torch.cat, zip(*pairs))
        hits = 100 * (outputs.argmax(1) == targets).double().mean()
        found.append(float({"loss": cross_entropy(outputs, targets), "brier": brier(outputs, targets)}.get(name, hits)))
    return found
