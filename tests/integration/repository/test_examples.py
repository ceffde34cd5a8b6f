"""Each project in examples/ gives the weights of a plain PyTorch federation.

The loops here take the models from the examples, and write the methods, the averaging and the mixing out again. Only the
built-in digits, the sample indices and the seeds come from kuiper.
"""

import ast
import copy
import importlib
import json
import sys
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
import yaml
from safetensors.torch import load_file
from torch import nn, optim
from torch.nn import functional as F

from kuiper import random
from kuiper.boundary.seeding import seed_globals
from kuiper.results.caveats import caveats_in
from kuiper.run import read_config
from tests.emulated_gpu import emulated_gpu
from tests.laws import own_servers
from tests.support.building import PartBuilder
from tests.support.jobs import ROOT, events
from tests.support.pages import blocks
from tests.support.simulating import simulate

EXAMPLES = ROOT / "examples"
NAMES = sorted({source.parent.name for source in EXAMPLES.glob("*/*.py")})
DIGITS = {"shape": (1, 8, 8), "classes": 10}
LOCAL_STEPS = 3
COHORTS = [[0, 1, 2], [0, 1, 3], [0, 1, 2]]
"""The clients of each round under round_robin. Client 2 misses one, so its state must wait for it."""
FEDERATED = ["num_workers=4", "rounds=3", "selector=round_robin", "algorithm.clients_per_round=3", f"algorithm.local_steps={LOCAL_STEPS}"]


@pytest.fixture(autouse=True)
def own_imports(monkeypatch):
    """Forget the examples' modules, whose names other tests use too."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    names = [source.stem for source in EXAMPLES.glob("*/*.py")] + ["mine"]
    for name in names:
        monkeypatch.delitem(sys.modules, name, raising=False)
    yield
    for name in names:
        sys.modules.pop(name, None)


class Job:
    """A finished simulation of an example's own spec."""

    def __init__(self, name, folder, overrides=()):
        builder = PartBuilder(read_config(simulate(folder, spec=EXAMPLES / name / f"{name}.yml", overrides=overrides)))
        self.batches = builder.learner().batches
        self.folder, self.scores = folder, events(folder, "evaluation")[-1]
        [source] = (EXAMPLES / name).glob("*.py")
        self.code = importlib.import_module(source.stem)

    def batches_of(self, node, first, count=1, samples=None):
        """Seed the generators for a node, and return `count` of its batches from number `first` on."""
        samples = samples or (self.batches.data.train_x, self.batches.data.train_y)
        indices = self.batches.indices(np.array([node]), first, count).reshape(count, -1)
        seed_globals(int(random.keys(1, "dropout", node, first)))
        return [[part[index] for part in samples] for index in indices]

    def test_set(self):
        return self.batches.data.test_x, self.batches.data.test_y

    def assert_saved(self, expected, file="model.safetensors", atol=1e-5):
        torch.testing.assert_close(load_file(self.folder / "ps" / file), expected, rtol=0, atol=atol)


def initial(make, **arguments):
    random.seed_torch(1, "initial weights")
    return make(**arguments)


def mlp():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 200), nn.ReLU(), nn.Linear(200, 10))


def normed_mlp():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 64), nn.BatchNorm1d(64), nn.ReLU(), nn.Linear(64, 10))


def mean_state(models, weights=None):
    weights = weights or [1] * len(models)
    states = [model.state_dict() for model in models]
    return {name: sum(weight * state[name] for weight, state in zip(weights, states)) / sum(weights) for name in states[0]}


def descend(optimizer, loss):
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()


def fedavg(job, server, train, weighted=True):
    """Train `server` in place. `train(client, model, batches)` trains a client's copy."""
    for number, cohort in enumerate(COHORTS):
        models = [copy.deepcopy(server) for _ in cohort]
        for client, model in zip(cohort, models):
            train(client, model, job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS))
        server.load_state_dict(mean_state(models, job.batches.sizes[cohort].tolist() if weighted else None))


def assert_classifier_scores(scores, logits, y):
    assert scores["loss"] == pytest.approx(F.cross_entropy(logits, y).item(), abs=1e-4)
    assert scores["top_1"] == pytest.approx(100 * (logits.argmax(1) == y).float().mean().item(), abs=1e-3)


def test_moon(tmp_path):
    job = Job("moon", tmp_path, FEDERATED)
    server, previous, recorded = initial(mlp), {}, []

    def train(client, model, batches):
        optimizer = optim.SGD(model.parameters(), 0.05, momentum=0.9, weight_decay=1e-5)
        for x, y in batches:
            logits, z = model(x), model[:-1](x)
            positive, negative = (torch.exp(F.cosine_similarity(z, other[:-1](x).detach()) / 0.5)
                                  for other in (server, previous.get(client, server)))
            contrastive = -torch.log(positive / (positive + negative)).mean()
            descend(optimizer, F.cross_entropy(logits, y) + contrastive)
            recorded.append(contrastive.item())
        previous[client] = model

    fedavg(job, server, train)
    job.assert_saved(server.state_dict())
    x, y = job.test_set()
    assert_classifier_scores(job.scores, server(x), y)
    by_round = np.reshape(recorded, (len(COHORTS), -1)).mean(1)
    assert [line["train_contrastive"] for line in events(tmp_path, "step")] == pytest.approx(by_round, abs=1e-4)


def test_fedrep(tmp_path):
    job = Job("fedrep", tmp_path, FEDERATED)
    server = initial(mlp)
    heads = [copy.deepcopy(server[-1]) for _ in range(4)]

    def train(client, model, batches):
        for part, passes in ((heads[client], 3), (model[:-1], 1)):
            optimizer = optim.SGD(part.parameters(), 0.05, momentum=0.5)
            for x, y in batches * passes:
                descend(optimizer, F.cross_entropy(heads[client](model[:-1](x)), y))

    fedavg(job, server, train, weighted=False)
    job.assert_saved(server.state_dict())
    private = {name: tensor for client, head in enumerate(heads) for name, tensor in head.state_dict(prefix=f"{client}/3.").items()}
    job.assert_saved(private, "private.safetensors")


def test_fedlc(tmp_path):
    job = Job("fedlc", tmp_path, FEDERATED)
    server = initial(mlp)
    shards = np.split(job.batches.samples, job.batches.starts[1:])
    counts = [job.batches.data.train_y[shard].bincount(minlength=10) for shard in shards]
    assert any(0 in each for each in counts)

    def train(client, model, batches):
        optimizer = optim.SGD(model.parameters(), 0.1)
        for x, y in batches:
            scores = torch.exp(model(x) - counts[client] ** -0.25)  # 0 for a missing class
            descend(optimizer, -torch.log(scores[range(len(y)), y] / scores.sum(1)).mean())

    fedavg(job, server, train)
    job.assert_saved(server.state_dict())
    x, y = job.test_set()
    assert_classifier_scores(job.scores, server(x), y)


def test_fedsam(tmp_path):
    job = Job("fedsam", tmp_path, FEDERATED)
    server = initial(mlp)

    def gradient(model, x, y):
        return nn.utils.parameters_to_vector(torch.autograd.grad(F.cross_entropy(model(x), y), model.parameters()))

    def train(client, model, batches):
        for x, y in batches:
            weights, ascent = nn.utils.parameters_to_vector(model.parameters()).detach(), gradient(model, x, y)
            nn.utils.vector_to_parameters(weights + 0.1 * ascent / ascent.norm(), model.parameters())
            nn.utils.vector_to_parameters(weights - 0.1 * gradient(model, x, y), model.parameters())

    fedavg(job, server, train)
    job.assert_saved(server.state_dict())
    x, y = job.test_set()
    assert_classifier_scores(job.scores, server(x), y)


PERSONAL = [*FEDERATED, "partition.alpha=0.15"]


def assert_private(job, models):
    expected = {name: tensor for client, model in enumerate(models) for name, tensor in model.state_dict(prefix=f"{client}/").items()}
    job.assert_saved({name: each for name, each in expected.items() if not name.endswith("num_batches_tracked")}, "private.safetensors")


def exchange(job, first, client, server, message, cohorts=COHORTS):
    """Run the three functions of a method without shared weights, and return the clients' models and the server's state."""
    models, state = [copy.deepcopy(first) for _ in range(4)], {}
    for number, cohort in enumerate(cohorts):
        answers = [SimpleNamespace(id=each, upload={}) for each in cohort]
        for answer, received in zip(answers, [message(first, each, state) for each in cohort]):
            model, batches = models[answer.id], job.batches_of(answer.id, number * LOCAL_STEPS + 1, LOCAL_STEPS)
            client(model, batches, optim.SGD(model.parameters(), 0.1), received, answer.upload)
        server(first, answers, state)
    return models, state


def held_out(job, client):
    data = job.batches.data
    return data.train_x[data.held_out[client]], data.train_y[data.held_out[client]]


def classes_of(job, client):
    return job.batches.data.train_y[np.split(job.batches.samples, job.batches.starts[1:])[client]].unique().tolist()


@pytest.mark.parametrize("attacked", [False, True])
def test_fedproto(attacked, tmp_path):
    job = Job("fedproto", tmp_path, PERSONAL + ["num_byzantine=1", "byzantine=[1]", "attack=sign_flip", "f=0", "aggregator=median"] * attacked)
    code = job.code

    def server(model, clients, state):
        for each in clients:
            each.upload = {label: -one if attacked and each.id == 1 else one for label, one in each.upload.items()}
        code.server(model, clients, state, lambda each: torch.stack(each).quantile(0.5, 0) if attacked else torch.stack(each).mean(0))

    models, state = exchange(job, initial(normed_mlp), partial(code.client, state={}, label_counts=torch.ones(10)), server, lambda model, _, state: code.message(model, state))
    assert_private(job, models)
    scores = [code.evaluate(model.eval(), [held_out(job, client)], state, {"classes": classes_of(job, client)})["top_1"].item() for client, model in enumerate(models) if not (attacked and client == 1)]
    assert job.scores["nodes_mean"] == pytest.approx(np.mean(scores), abs=1e-3)


def test_fedproto_follows_the_rules_of_pfllib(tmp_path):
    """The rules of PFLlib's clientproto.py and serverproto.py, written out sample by sample.

    A client's prototype is the mean of the representations that it computed while it trained. A sample whose class has no
    global prototype adds zero to the squared error. The server takes the unweighted mean over the round's clients that have
    the class, and forgets other classes. A prediction is the class of the nearest global prototype; as in the authors' code,
    only the client's own classes count.
    """
    job = Job("fedproto", tmp_path, PERSONAL)
    models, prototypes, without_prototype = [initial(normed_mlp) for _ in range(4)], {}, 0
    for number, cohort in enumerate(COHORTS):
        uploaded = {}
        for client in cohort:
            model, seen = models[client], {}
            for x, y in job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS):
                z, error = model[:-1](x), 0
                for one, label in zip(z, y.tolist()):
                    seen.setdefault(label, []).append(one.detach())
                    error += (one - prototypes[label]).square().sum() if label in prototypes else 0
                    without_prototype += bool(prototypes) and label not in prototypes
                descend(optim.SGD(model.parameters(), 0.1), F.cross_entropy(model[-1](z), y) + error / z.numel())
            for label, each in seen.items():
                uploaded.setdefault(label, []).append(sum(each) / len(each))
        prototypes = {label: sum(each) / len(each) for label, each in uploaded.items()}
    assert without_prototype and len({len(each) for each in uploaded.values()}) > 1
    assert_private(job, models)
    accuracies = []
    for client, model in enumerate(models):
        x, y = held_out(job, client)
        predicted = [min(prototypes.keys() & classes_of(job, client), key=lambda label: F.mse_loss(one, prototypes[label])) for one in model.eval()[:-1](x)]
        accuracies.append(100 * np.mean(np.equal(predicted, y.tolist())))
    assert job.scores["nodes_mean"] == pytest.approx(np.mean(accuracies), abs=1e-3)


def test_pyramidfl(tmp_path):
    """A step of 16 samples takes 3 x 16 x ms_per_sample: 0.024, 0.096, 0.144 and 0.24 s. The network is nearly free."""
    (tmp_path / "devices.csv").write_text("computation,communication\n" + "".join(f"{ms},1e15\n" for ms in (0.5, 2, 3, 5)))
    devices = json.dumps({"trace": {"path": str(tmp_path / "devices.csv")}})
    job = Job("pyramidfl", tmp_path, ["num_workers=4", "algorithm.clients_per_round=4", "rounds=3", f"devices={devices}"])
    rounds, later = events(tmp_path, "step"), [0.72, 0.96, 0.864, 1.2]  # 30 steps at most, 10 and 6 within 1 s, 5 at least
    assert [each["client_seconds"] for each in rounds] == [[0.12, 0.48, 0.72, 1.2], later, later]
    assert [each["clock"] for each in rounds] == pytest.approx([1.2, 2.4, 3.6])
    assert not caveats_in(tmp_path)
    server = initial(mlp)
    for number, steps in enumerate([[5] * 4, [30, 10, 6, 5], [30, 10, 6, 5]]):
        models = [copy.deepcopy(server) for _ in steps]
        for client, model in enumerate(models):
            for x, y in job.batches_of(client, 30 * number + 1, steps[client]):
                descend(optim.SGD(model.parameters(), 0.05), F.cross_entropy(model(x), y))
        server.load_state_dict(mean_state(models, job.batches.sizes.tolist()))
    x, y = job.test_set()
    assert_classifier_scores(job.scores, server(x), y)


def test_fedamp(tmp_path):
    job = Job("fedamp", tmp_path, PERSONAL)
    message = partial(job.code.message, alpha=1.0, sigma=10.0)
    assert_private(job, exchange(job, initial(mlp), job.code.client, job.code.server, message)[0])


@pytest.mark.parametrize("proximal", [0.0, 2.0])
def test_fedamp_follows_the_rules_of_pfllib(proximal, tmp_path):
    """The mixture of PFLlib's serveramp.py and clientamp.py, with all clients in every round.

    Client j has the weight alpha exp(-||w_i - w_j||^2 / sigma) / sigma in the mixture of client i, and i has the rest.
    PFLlib computes its proximal term from detached weights, so its clients train as with `proximal: 0`. The other case
    adds the gradient of the paper's term.
    """
    job = Job("fedamp", tmp_path, [*PERSONAL, "algorithm.clients_per_round=4", f"local_update.proximal={proximal}", "server_message.alpha=0.2", "server_message.sigma=0.8"])
    models = [initial(mlp) for _ in range(4)]
    for number in range(3):
        w = torch.stack([nn.utils.parameters_to_vector(model.parameters()).detach() for model in models])
        weights = 0.2 * torch.exp(-(w[:, None] - w).square().sum(2) / 0.8).fill_diagonal_(0) / 0.8
        mixtures = (weights + torch.diag(1 - weights.sum(1))) @ w
        for client, model in enumerate(models):
            for x, y in job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS):
                own = nn.utils.parameters_to_vector(model.parameters()).detach()
                gradient = nn.utils.parameters_to_vector(torch.autograd.grad(F.cross_entropy(model(x), y), model.parameters()))
                pull = proximal * (own - mixtures[client]) if number else 0
                nn.utils.vector_to_parameters(own - 0.1 * (gradient + pull), model.parameters())
    assert (mixtures - w).abs().max() > 1e-3
    assert_private(job, models)


def test_heterofl(tmp_path):
    """Each client has a network of its own width, and the server averages unit by unit."""
    job, widths = Job("heterofl", tmp_path, FEDERATED), [64, 32, 16, 64]
    server = initial(job.code.network, **DIGITS)
    for number, cohort in enumerate(COHORTS):
        models = [job.code.network(**DIGITS, width=widths[client]) for client in cohort]
        for client, model in zip(cohort, models):
            model.load_state_dict({name: server.state_dict()[name][tuple(map(slice, each.shape))] for name, each in model.state_dict().items()})
            for x, y in job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS):
                descend(optim.SGD(model.parameters(), 0.2), F.cross_entropy(model(x), y))
        for unit in range(64):
            for of in (lambda one: one[1].weight.data, lambda one: one[1].bias.data, lambda one: one[3].weight.data.T):
                of(server)[unit] = torch.stack([of(model)[unit] for model in models if unit < len(of(model))]).mean(0)
        server[3].bias.data = torch.stack([model[3].bias.data for model in models]).mean(0)
        by_hand, line = sum(each.nbytes for model in models for each in model.parameters()), events(tmp_path, "step")[number]
        assert all(by_hand < line[name] < 1.03 * by_hand for name in ("bytes_in", "bytes_out"))
    job.assert_saved(server.state_dict(prefix="state/"), "server.safetensors")


def with_server_update(job, server, update, lr):
    """Run FedAvg on `server` in place, and call `update(model, clients, global_model)` after each round's average."""
    for number, cohort in enumerate(COHORTS):
        before, models = copy.deepcopy(server).requires_grad_(False), [copy.deepcopy(server).train() for _ in cohort]
        for client, model in zip(cohort, models):
            for x, y in job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS, job.code.load()[0].tensors):
                descend(optim.SGD(model.parameters(), lr), F.cross_entropy(model(x), y))
        server.load_state_dict(mean_state(models, job.batches.sizes[cohort].tolist()))
        seed_globals(int(random.keys(1, "server_update", 0, number + 1)))
        yield update(server, [SimpleNamespace(id=client, weights=model.state_dict()) for client, model in zip(cohort, models)], before)


def test_feddf(tmp_path):
    job = Job("feddf", tmp_path, [*FEDERATED, "server_update.steps=3"])
    server, public = initial(job.code.network), job.code.public_images()
    results = list(with_server_update(job, server, partial(job.code.server, public=public, steps=3), 0.1))
    server[1].num_batches_tracked.zero_()  # It has no effect, and kuiper does not count.
    job.assert_saved(server.state_dict(), atol=1e-4)  # Adam magnifies rounding errors in tiny gradients.
    assert [line["server_divergence"] for line in events(tmp_path, "step")] == pytest.approx([each["divergence"] for each in results], abs=1e-4)
    x, y = job.code.load()[1].tensors
    assert_classifier_scores(job.scores, server.eval()(x), y)


def test_zeno(tmp_path):
    """With the attacker left out, the server has the plain mean of the others."""
    job, server = Job("zeno", tmp_path, [*FEDERATED, "num_byzantine=1", "byzantine=[1]"]), initial(mlp)
    for number, cohort in enumerate(COHORTS):
        models = {client: copy.deepcopy(server) for client in cohort if client != 1}
        for client, model in models.items():
            for x, y in job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS):
                descend(optim.SGD(model.parameters(), 0.2), F.cross_entropy(model(x), y))
        server.load_state_dict(mean_state(list(models.values())))
    job.assert_saved(server.state_dict())
    assert [(line["server_rejected"], line["attackers_rejected"], line["honest_rejected"]) for line in events(tmp_path, "step")] == [([1], 100, 0)] * 3


def test_fedasync(tmp_path):
    job = Job("fedasync", tmp_path, ["rounds=8", f"algorithm.local_steps={LOCAL_STEPS}"])
    history = [initial(mlp)]
    for line in events(tmp_path, "step"):
        [client], [staleness] = line["clients"], map(int, line["staleness"])
        model, share = copy.deepcopy(history[-1 - staleness]), 0.6 / (1 + staleness) ** 0.5
        for x, y in job.batches_of(client, (line["step"] - 1 - staleness) * LOCAL_STEPS + 1, LOCAL_STEPS):
            descend(optim.SGD(model.parameters(), 0.2), F.cross_entropy(model(x), y))
        model.load_state_dict(mean_state([history[-1], model], [1 - share, share]))
        history.append(model)
    job.assert_saved(history[-1].state_dict())


def test_fediir(tmp_path):
    """The loop follows the authors' round: the mean gradient of the classifier over all batches of the cohort comes first."""
    job = Job("fediir", tmp_path, [*FEDERATED, "algorithm.local_epochs=null", "local_update.penalty=0.5"])
    server = initial(mlp)
    average = [torch.zeros_like(each) for each in server[-1].parameters()]
    for number, cohort in enumerate(COHORTS):
        loaders = [job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS) for client in cohort]
        server.zero_grad()
        for x, y in (batch for loader in loaders for batch in loader):
            (F.cross_entropy(server(x), y) / (len(cohort) * LOCAL_STEPS)).backward()
        average = [0.95 * old + 0.05 * each.grad for old, each in zip(average, server[-1].parameters())]
        models = [copy.deepcopy(server) for _ in cohort]
        for model, loader in zip(models, loaders):
            optimizer = optim.SGD(model.parameters(), 0.05, momentum=0.9)
            for x, y in loader:
                loss = F.cross_entropy(model(x), y)
                own = torch.autograd.grad(loss, list(model[-1].parameters()), create_graph=True)
                descend(optimizer, loss + 0.5 * sum(F.mse_loss(*pair, reduction="sum") for pair in zip(own, average)))
        server.load_state_dict(mean_state(models))
    job.assert_saved(server.state_dict())
    x, y = job.test_set()
    assert_classifier_scores(job.scores, server(x), y)
    model, head, rounds = 4 * (64 * 200 + 200 + 2010), 4 * 2010, events(tmp_path, "step")
    assert len(rounds) == 3 and not caveats_in(tmp_path)
    assert all(0 < each[way] / 3 - model - head < 250 for each in rounds for way in ("bytes_in", "bytes_out"))  # The rest is headers.


def test_method(tmp_path):
    functions = ["local_update={_target_: method.client, mu: 0.5}", "aggregator={_target_: method.clipped_mean}"]
    job = Job("method", tmp_path, [*FEDERATED, "~study", "~validation", "num_byzantine=0", "optimizer.lr=0.3", *functions])
    server = initial(mlp)
    for number, cohort in enumerate(COHORTS):
        before, updates = nn.utils.parameters_to_vector(server.parameters()).detach(), []
        for client in cohort:
            model = copy.deepcopy(server)
            for x, y in job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS):
                distance = (nn.utils.parameters_to_vector(model.parameters()) - before).square().sum()
                descend(optim.SGD(model.parameters(), 0.3), F.cross_entropy(model(x), y) + 0.25 * distance)
            updates.append(nn.utils.parameters_to_vector(model.parameters()).detach() - before)
        radius = sorted(float(update.norm()) for update in updates)[1]
        nn.utils.vector_to_parameters(before + torch.stack(updates).renorm(2, 0, radius).mean(0), server.parameters())
    job.assert_saved(server.state_dict())


DEFENCE = ["~study", "num_byzantine=6", "attack={ipm: {eps: 10}}", "aggregator={_target_: defence.clip_to_median, tau: 0.1}"]


def test_defence(tmp_path):
    job = Job("defence", tmp_path / "mine", DEFENCE)
    updates = torch.tensor([[0.0, 0.0], [3.0, 4.0], [-0.3, -0.4]])
    assert job.code.clip_to_median(updates + 1, 1, tau=1).tolist() == pytest.approx([1 + 0.3 / 3, 1 + 0.4 / 3])
    assert job.code.clip_to_median(torch.cat([updates, torch.tensor([[torch.nan, torch.inf]])]), 1).isfinite().all()
    untuned = Job("defence", tmp_path / "untuned", [*DEFENCE[:-1], "aggregator={centered_clipping: {tau: 10}}"])
    assert untuned.scores["top_1"] < 20 and job.scores["top_1"] > 50


def test_gan(tmp_path):
    job = Job("gan", tmp_path, FEDERATED)
    server = initial(job.code.GAN, shape=DIGITS["shape"])
    clients = [copy.deepcopy(server) for _ in range(4)]
    optimizers = [[optim.Adam(net.parameters(), 0.001, (0.5, 0.999)) for net in (own.discriminator, own.generator)] for own in clients]

    def train(client, model, batches):
        own = clients[client]
        own.load_state_dict(model.state_dict())

        def loss(images, label):
            return F.binary_cross_entropy_with_logits(own.discriminator(images), torch.full((len(images), 1), label))

        for x, _ in batches:
            fake = own.generator(torch.randn(len(x), own.latent))
            descend(optimizers[client][0], loss(x.flatten(1), 1.0) + loss(fake.detach(), 0.0))
            descend(optimizers[client][1], loss(fake, 1.0))
        model.load_state_dict(own.state_dict())

    fedavg(job, server, train)
    job.assert_saved(server.state_dict(), atol=1e-4)  # Adam magnifies rounding errors in tiny gradients.


def test_gpt_diloco(tmp_path):
    job = Job("gpt_diloco", tmp_path, ["num_workers=3", "steps=6", "algorithm.local_steps=2"])
    train_set, test_set = job.code.load()
    server = initial(job.code.GPT)
    outer = optim.SGD(server.parameters(), 0.7, momentum=0.9, nesterov=True)
    workers = [copy.deepcopy(server) for _ in range(3)]
    inner = [job.code.adamw(worker, lr=0.003, weight_decay=0.1) for worker in workers]
    for first in (1, 3, 5):
        for node, (worker, optimizer) in enumerate(zip(workers, inner)):
            worker.load_state_dict(server.state_dict())
            for ids, targets in job.batches_of(node, first, 2, train_set.tensors):
                optimizer.zero_grad()
                worker(ids, targets)[1].backward()
                nn.utils.clip_grad_norm_(worker.parameters(), 1.0)
                optimizer.step()
        mean = mean_state(workers)
        for name, parameter in server.named_parameters():
            parameter.grad = parameter.detach() - mean[name]
        outer.step()
    job.assert_saved(server.state_dict(), atol=1e-4)
    ids, targets = test_set.tensors
    logits, loss = server(ids, targets)
    assert job.scores["loss"] == pytest.approx(loss.item(), abs=1e-4)
    assert job.scores["perplexity"] == pytest.approx(F.cross_entropy(logits.transpose(1, 2), targets).exp().item(), rel=1e-4)


def test_lightning_gossip(tmp_path):
    job = Job("lightning_gossip", tmp_path, ["num_workers=5", "steps=6"])
    first = initial(job.code.Classifier, **DIGITS)
    peers = [copy.deepcopy(first) for _ in range(5)]
    optimizers = [optim.SGD(peer.parameters(), 0.1, momentum=0.9) for peer in peers]
    for step in range(1, 7):
        mixed = [mean_state([peers[node - 1], peers[node], peers[(node + 1) % 5]]) for node in range(5)]
        for node, (peer, optimizer) in enumerate(zip(peers, optimizers)):
            [(x, y)] = job.batches_of(node, step)
            optimizer.zero_grad()
            F.cross_entropy(peer(x), y, label_smoothing=0.1).backward()
            peer.load_state_dict(mixed[node])
            optimizer.param_groups[0]["lr"] = 0.1 * 0.99 ** (step - 1)
            optimizer.step()
    job.assert_saved(mean_state(peers))
    x, y = job.test_set()
    assert_classifier_scores(job.scores, torch.cat([peer.eval()(x) for peer in peers]), y.repeat(5))


def test_lg_fedavg(tmp_path):
    """Each client keeps one network for the whole run, and only its last layer is replaced by the average."""
    job = Job("lg_fedavg", tmp_path, FEDERATED)
    server, networks = initial(job.code.Head, classes=10), {}
    for number, cohort in enumerate(COHORTS):
        for client in cohort:
            batches = job.batches_of(client, number * LOCAL_STEPS + 1, LOCAL_STEPS)
            network = networks.setdefault(client, nn.Sequential(job.code.encoder(client), nn.Linear(32, 10)))
            network[1].load_state_dict(server.classify.state_dict())
            for x, y in batches:
                descend(optim.SGD(network.parameters(), 0.2), F.cross_entropy(network(x), y))
        server.classify.load_state_dict(mean_state([networks[client][1] for client in cohort], job.batches.sizes[cohort].tolist()))
    assert len({sum(each.numel() for each in network.parameters()) for network in networks.values()}) == 4
    job.assert_saved(server.state_dict())
    tests = {client: held_out(job, client) for client in networks}
    accuracies = [(server.classify(networks[client][0](x)).argmax(1) == y).float().mean().item() for client, (x, y) in tests.items()]
    assert job.scores["nodes_mean"] == pytest.approx(100 * np.mean(accuracies), abs=1e-3)
    assert all(3 * 4 * 330 <= line[name] < 1.1 * 3 * 4 * 330 for line in events(tmp_path, "step") for name in ("bytes_in", "bytes_out"))


def test_apfl(tmp_path):
    job, server = Job("apfl", tmp_path, FEDERATED), initial(mlp)
    own = {}

    def mixed(client, model, x):
        return 0.5 * own[client](x) + 0.5 * model(x).detach()

    def train(client, model, batches):
        own.setdefault(client, copy.deepcopy(model))
        for x, y in batches:
            descend(optim.SGD(model.parameters(), 0.1), F.cross_entropy(model(x), y))
            descend(optim.SGD(own[client].parameters(), 0.1), F.cross_entropy(mixed(client, model, x), y))

    fedavg(job, server, train, weighted=False)
    job.assert_saved(server.state_dict())
    tests = [held_out(job, client) for client in range(4)]
    losses = [F.cross_entropy(mixed(client, server, x), y).item() for client, (x, y) in enumerate(tests)]
    assert job.scores["nodes_each"]["scores"]["loss"] == pytest.approx(losses, rel=1e-4)


def test_subgraphs(tmp_path):
    """The GCN is written with dense matrices, as in its paper."""
    job = Job("subgraphs", tmp_path, FEDERATED)
    server = initial(job.code.GCN)

    def logits(model, client):
        x, edges, _ = job.code.read_graph(client)
        adjacency = torch.eye(len(x)).index_put(tuple(edges), torch.tensor(1.0))
        adjacency /= torch.outer(adjacency.sum(1), adjacency.sum(1)).sqrt()
        hidden = F.linear(adjacency @ x, model.first.weight, model.first.bias).relu()
        return F.linear(adjacency @ hidden, model.second.weight, model.second.bias)

    for number, cohort in enumerate(COHORTS):
        models = [copy.deepcopy(server) for _ in cohort]
        for client, model in zip(cohort, models):
            drawn = job.batches.indices(np.array([client]), number * LOCAL_STEPS + 1, LOCAL_STEPS) - job.batches.starts[client]
            for vertices in drawn.reshape(LOCAL_STEPS, -1):
                descend(optim.SGD(model.parameters(), 0.2), F.cross_entropy(logits(model, client)[vertices], job.code.read_graph(client)[2][vertices]))
        server.load_state_dict(mean_state(models, [30 + 10 * client for client in cohort]))
    job.assert_saved(server.state_dict())
    tests = [(logits(server, client)[30 + 10 * client :], job.code.read_graph(client)[2][30 + 10 * client :]) for client in range(4)]
    assert job.scores["loss"] == pytest.approx(np.mean([F.cross_entropy(*each).item() for each in tests]), abs=1e-4)
    assert job.scores["nodes_mean"] == pytest.approx(np.mean([100 * (z.argmax(1) == y).float().mean().item() for z, y in tests]), abs=1e-3)


ELSEWHERE = {"script": ("tests/integration/cli/test_script_template.py", "test_the_template_gives_the_numbers_of_runs_by_hand"),
             "silos": ("tests/integration/data/test_client_dataset.py", "test_the_example_equals_a_plain_loop"),
             "flora": ("tests/pretrained/test_flora_example.py", "test_the_example_equals_a_plain_loop"),
             "dispfl": ("tests/laws/algorithms/test_peer_rounds.py", "test_a_published_method_equals_a_plain_loop"),
             **dict.fromkeys(("fedntd", "fedrod", "fedbabu", "pfedme", "fedala"), ("tests/reference/test_recipes.py", "test_a_recipe_equals_its_authors_code"))}


@pytest.mark.parametrize("name", NAMES)
def test_an_example_is_one_file_without_kuiper_and_has_a_test_and_a_command(name):
    [source], [spec] = (EXAMPLES / name).glob("*.py"), (EXAMPLES / name).glob("*.yml")
    nodes = list(ast.walk(ast.parse(source.read_text())))
    imported = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    imported += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    assert "kuiper" not in {module.partition(".")[0] for module in imported}
    assert f"test_{name}" in globals() or f"def {ELSEWHERE[name][1]}(" in (ROOT / ELSEWHERE[name][0]).read_text()
    assert f" {spec.relative_to(ROOT)}" in (EXAMPLES / "README.md").read_text()


LEARNED = {
    "moon": ("top_1", 92, 100),
    "fedrep": ("nodes_mean", 85, 100),
    "fedlc": ("top_1", 82, 100),
    "fedsam": ("top_1", 92, 100),
    "fedproto": ("nodes_mean", 82, 100),
    "fedamp": ("nodes_mean", 88, 100),
    "apfl": ("nodes_mean", 88, 100),
    "fedntd": ("top_1", 82, 100),
    "fedrod": ("nodes_mean", 88, 100),
    "fedbabu": ("nodes_mean", 88, 100),
    "pfedme": ("nodes_mean", 88, 100),
    "fedala": ("nodes_mean", 88, 100),
    "heterofl": ("nodes_mean", 85, 100),
    "dispfl": ("nodes_mean", 85, 100),
    "lg_fedavg": ("nodes_mean", 88, 100),
    "subgraphs": ("nodes_mean", 92, 100),
    "feddf": ("top_1", 92, 100),
    "pyramidfl": ("top_1", 88, 100),
    "fedasync": ("top_1", 90, 100),
    "fediir": ("top_1", 90, 100),
    "zeno": ("top_1", 90, 100),
    "gan": ("energy_distance", -0.1, 0.8),
    "gpt_diloco": ("perplexity", 1.1, 1.6),
    "lightning_gossip": ("top_1", 94, 100),
}


@pytest.mark.docs
@pytest.mark.parametrize("name", LEARNED)
def test_the_whole_spec_learns(name, tmp_path, caplog):
    metric, low, high = LEARNED[name]
    # These two bounds belong to one partition: scores at alpha 0.1 differ by over 10 points between partitions.
    overrides = ["partition.rounding=up"] if name in ("fedrep", "fedlc") else []
    assert low <= Job(name, tmp_path, overrides).scores[metric] <= high
    assert not caveats_in(tmp_path) and not [each.message for each in caplog.records if each.levelname == "WARNING"]


def test_the_attack_of_the_method_example_hurts_only_fedavg(tmp_path):
    study = yaml.safe_load((EXAMPLES / "method" / "method.yml").read_text())["study"]
    shared = ["~study", f"attack={json.dumps(study['grid']['attack'][-1])}", "optimizer.lr=0.832", "rounds=4"]
    own = [f"{key}={json.dumps(value)}" for key, value in study["methods"]["Mine"].items()]
    accuracy = {}
    for name, functions in (("FedAvg", []), ("Mine", own)):
        (tmp_path / name).mkdir()
        accuracy[name] = Job("method", tmp_path / name, [*shared, *functions]).scores["top_1"]
    assert accuracy["FedAvg"] < 60 and accuracy["Mine"] > 80


BATCH_NORM = [f"model={{_target_: {own_servers.__name__}.digits_net}}", "buffers=aggregate"]
TEMPLATE = ["~study", "local_update={_target_: method.client}", "aggregator={_target_: method.clipped_mean}"]


def shipped(name, folder):
    """Return the spec of an example or of the README, and the overrides that give it BatchNorm if its model is built in."""
    spec = EXAMPLES / name / f"{name}.yml"
    if name == "README":
        for _, text in blocks("README.md"):
            if text.startswith(("# mine.py", "# conf.yml", "# mine.yml")):
                (folder / text.split()[1]).write_text(text)
        spec = folder / "mine.yml"
    written = yaml.safe_load(spec.read_text())
    if name == "README":  # It inherits the model and the length.
        written |= yaml.safe_load((folder / "conf.yml").read_text())
    overrides = [f"allow={[*written['allow'], 'tests.laws']}", *BATCH_NORM] if written["job_conf"]["model"] == "mlp" else []
    return spec, overrides + {"method": TEMPLATE, "defence": DEFENCE, "README": ["~study", "optimizer.lr=0.1"]}.get(name, []), "rounds" if "rounds" in written["job_conf"] else "steps"


@pytest.mark.parametrize("name", ["README", "method"])
def test_the_defences_that_we_teach_cover_batch_norm(name, tmp_path):
    spec, overrides, _ = shipped(name, tmp_path)
    simulate(tmp_path / "run", spec=spec, overrides=[*overrides, "attack={gaussian: {scale: 3}}", "rounds=8", "eval_interval=8", "self_check=false"])
    assert events(tmp_path / "run", "evaluation")[-1]["top_1"] > 80 and not caveats_in(tmp_path / "run")


@pytest.mark.parametrize("name", ["README", *(name for name in NAMES if name not in ("flora", "script"))])  # One needs peft (see tests/pretrained), and one has no tensors.
def test_the_emulated_gpu_gives_the_losses_of_the_cpu(name, tmp_path):
    spec, overrides, unit = shipped(name, tmp_path)
    overrides += [f"{unit}={2 if unit == 'rounds' else 10}", "self_check=false"]
    overrides += ["algorithm.local_steps=2"] * (unit == "rounds")
    simulate(tmp_path / "cpu", spec=spec, overrides=overrides)
    with emulated_gpu():
        simulate(tmp_path / "gpu", spec=spec, overrides=overrides)
    assert json.loads((tmp_path / "gpu" / "environment.json").read_text())["device"] == "cuda: emulated"
    on_cpu, on_gpu = ([step["loss"] for step in events(tmp_path / each, "step")] for each in ("cpu", "gpu"))
    assert on_gpu == pytest.approx(on_cpu, rel=1e-4) and not caveats_in(tmp_path / "gpu")
