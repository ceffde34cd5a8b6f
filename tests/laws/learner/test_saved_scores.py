"""A saved model scores what its run recorded, whatever training has changed in it.

The jobs are generated from a layer, a server step and an algorithm. A plain loop scores the loaded model.
"""

import json
from itertools import product

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

from kuiper.analysis.saved_model import load
from kuiper.results.caveats import CaveatWarning
from tests.support.jobs import events
from tests.support.simulating import simulate

WIDTH, CLASSES, SITES = 8, 3, 3


def sites():
    """Three sites, one of which numbers the classes in its own way."""
    x = 1 + torch.randn(SITES, 80, WIDTH, generator=torch.Generator().manual_seed(0))
    y = x[..., :CLASSES].argmax(2)
    y[0] = (y[0] + 1) % CLASSES
    return tuple([TensorDataset(*site) for site in zip(x[:, part], y[:, part], strict=True)] for part in (slice(50), slice(50, 80)))


class Centered(nn.Module):
    def __init__(self, persistent):
        super().__init__()
        self.register_buffer("mean", torch.zeros(WIDTH), persistent=persistent)

    def forward(self, x):
        if self.training:
            self.mean.lerp_(x.detach().mean(0), 0.3)
        return x - self.mean


class Adapted(nn.Module):
    """A frozen layer with a low-rank adapter."""

    def __init__(self):
        super().__init__()
        self.base = nn.Linear(WIDTH, WIDTH).requires_grad_(False)
        self.down, self.up = nn.Linear(WIDTH, 2, bias=False), nn.Linear(2, WIDTH, bias=False)

    def forward(self, x):
        return self.base(x) + self.up(self.down(x))


def tied():
    first, second = nn.Linear(WIDTH, WIDTH), nn.Linear(WIDTH, WIDTH)
    second.weight = first.weight
    return nn.Sequential(first, nn.Tanh(), second)


LAYERS = {
    "plain": (nn.Identity, {}),
    "aggregated statistics": (lambda: nn.BatchNorm1d(WIDTH), {"buffers": "aggregate"}),
    "re-estimated statistics": (lambda: nn.BatchNorm1d(WIDTH), {"buffers": "reestimate"}),
    "running buffer": (lambda: Centered(True), {}),
    "non-persistent buffer": (lambda: Centered(False), {}),
    "spectral norm": (lambda: nn.utils.parametrizations.spectral_norm(nn.Linear(WIDTH, WIDTH)), {}),
    "tied": (tied, {}),
    "frozen": (Adapted, {}),
    "folded adapter": (Adapted, {"running_buffers": ["*.base.weight"]}),
}


class Net(nn.Module):
    def __init__(self, layer):
        super().__init__()
        self.first, self.middle, self.head = nn.Linear(WIDTH, WIDTH), LAYERS[layer][0](), nn.Linear(WIDTH, CLASSES)
        self.temperature, self.head.shifts = 1.0, {"logits": torch.zeros(CLASSES)}

    def forward(self, x):
        return self.head(self.middle(self.first(x)).tanh()) / self.temperature + self.head.shifts["logits"].to(x.device)


@torch.no_grad()
def change_tensors(model, clients, folds):
    model.first.weight *= 0.9
    if folds:
        model.middle.base.weight += model.middle.up.weight @ model.middle.down.weight
        model.middle.up.weight.zero_()


def set_attributes(model, clients, step):
    model.temperature = 1 / (1 + step)
    model.head.shifts["logits"] = step * torch.tensor([0.2, 0.0, -0.2])


def set_array(model, clients):
    model.temperature = np.array(0.5)


def fn(name, **arguments):
    return {"_target_": f"{__name__}.{name}", **arguments}


ROUND = {"clients_per_round": SITES, "overcommit": 1, "local_steps": 3}
ALGORITHMS = {
    "fedavg": {"algorithm": {"fedavg": ROUND}, "rounds": 4},
    "fedadam": {"algorithm": {"fedavg": ROUND}, "rounds": 4, "server_optimizer": "fedadam"},
    "best": {"algorithm": {"fedavg": ROUND}, "rounds": 4, "save_model": "best", "primary_metric": "loss"},
    "fedper": {"algorithm": {"fedper": ROUND}, "rounds": 4},
    "parameter_server": {"algorithm": "parameter_server", "aggregator": "average", "steps": 4},
    "gossip": {"algorithm": "d_psgd", "topology": "ring", "steps": 4},
}
SERVER_STEPS = ("none", "tensors", "attributes")
JOBS = [
    (layer, server, algorithm)
    for layer, server, algorithm in product(LAYERS, SERVER_STEPS, ALGORITHMS)
    if server == "none" or "rounds" in ALGORITHMS[algorithm]
]


def run(folder, layer, server, algorithm, /, **changes):
    steps = {"tensors": fn("change_tensors", folds=layer == "folded adapter"), "attributes": fn("set_attributes")}
    conf = {"dataset": fn("sites"), "partition": "natural", "model": fn("Net", layer=layer), "num_workers": SITES,
            "batch_size": 10, "eval_interval": 1, "optimizer": {"sgd": {"lr": 0.3}}, "server_update": steps.get(server)}
    return simulate(folder, conf | LAYERS[layer][1] | ALGORITHMS[algorithm] | changes, allow=[__name__])


@torch.no_grad()
def plain_scores(model, dataset):
    batches = [(model(x), y) for x, y in DataLoader(dataset, 7)]
    outputs, labels = (torch.cat(each) for each in zip(*batches, strict=True))
    return {"top_1": 100 * (outputs.argmax(1) == labels).double().mean().item(), "loss": F.cross_entropy(outputs, labels).item()}


def about(run_dir):
    return json.loads((run_dir / "ps" / "model.json").read_text())


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("layer, server, algorithm", JOBS)
def test_a_saved_model_scores_what_its_run_recorded(tmp_path, layer, server, algorithm):
    run_dir = run(tmp_path, layer, server, algorithm)
    [recorded] = [each for each in events(run_dir, "evaluation") if each["step"] == about(run_dir)["step"]]
    expected = {name: recorded[name] for name in ("top_1", "loss")}
    if algorithm == "gossip":
        expected = {"top_1": recorded["average_model"], "loss": about(run_dir)["scores"]["loss"]}
    model = load(run_dir, [__name__])
    assert plain_scores(model, torch.utils.data.ConcatDataset(sites()[1])) == pytest.approx(expected, rel=1e-5)


@pytest.mark.parametrize("algorithm, layer", [("fedper", layer) for layer in LAYERS]
                         + [("ditto", layer) for layer in LAYERS] + [("fedbn", "aggregated statistics")])
def test_the_private_tensors_give_each_client_the_model_that_was_scored(tmp_path, algorithm, layer):
    run_dir = run(tmp_path, layer, "none", "fedper", algorithm={algorithm: ROUND}, primary_metric="loss")
    private, losses = load_file(run_dir / "ps" / "private.safetensors"), []
    for client, test_set in enumerate(sites()[1]):
        model = load(run_dir, [__name__])
        tensors = dict(model.named_parameters()) | dict(model.named_buffers())
        for name, values in private.items():
            if name.startswith(f"{client}/"):
                tensors[name.partition("/")[2]].data.copy_(values)
        losses.append(plain_scores(model, test_set)["loss"])
    assert events(run_dir, "evaluation")[-1]["nodes_mean"] == pytest.approx(np.mean(losses), rel=1e-5)


def test_an_attribute_that_cannot_be_saved_is_named_when_the_model_is_loaded(tmp_path):
    run_dir = run(tmp_path, "plain", "none", "fedavg", server_update=fn("set_array"))
    with pytest.warns(CaveatWarning, match="temperature"):
        load(run_dir, [__name__])


UNEVEN = {"dataset": "digits", "model": "mlp", "partition": {"dirichlet": {"alpha": 0.1}}, "num_workers": 10, "seed": 3,
          "eval_interval": 1, "client_holdout": 0.25, "save_model": "best"}
SAMPLED = {"algorithm": {"fedavg": {"local_steps": 10, "overcommit": 1, "clients_per_round": 3}}, "rounds": 25}


def best_step(run_dir, name):
    return max(events(run_dir, "evaluation"), key=lambda each: each.get(name, 0))["step"]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("conf, primary, other", [
    (SAMPLED, "nodes_mean", "top_1"),
    (SAMPLED | {"primary_metric": "nodes_weighted_mean"}, "nodes_weighted_mean", "top_1"),
    ({"algorithm": "d_psgd", "topology": "ring", "steps": 25, "optimizer": {"sgd": {"lr": 0.5}}}, "nodes_mean", "average_model"),
])
def test_the_best_model_is_that_of_the_best_primary_metric(tmp_path, conf, primary, other):
    run_dir = simulate(tmp_path, UNEVEN | conf)
    assert about(run_dir)["step"] == best_step(run_dir, primary) != best_step(run_dir, other)
