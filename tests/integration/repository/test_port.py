"""The port in docs/tutorial.md computes what the page's script does. test_readme.py runs the page's commands."""

import copy
import importlib
import re
import runpy
import sys

import numpy as np
import pytest
import torch
import yaml
from torch.utils.data import Subset

from tests.support.jobs import events
from tests.support.pages import blocks
from tests.support.simulating import simulate

SAME_DRAWS = {
    "def data():\n": "def data():\n    fed.np.random.seed(0)\n",
    "def model():\n": "def model():\n    fed.torch.manual_seed(0)\n",
    "selected=5, rounds=20, epochs=2, batch=32": "selected=10, rounds=3, epochs=2, batch=150",
}


@pytest.mark.docs
@pytest.mark.parametrize("own_server", [False, True])
def test_the_port_equals_the_script_if_both_draw_the_same(own_server, tmp_path, monkeypatch, caplog):
    for _, text in blocks("docs/tutorial.md"):
        if named := re.match(r"# (\w+\.\w+)\n", text):
            for old, new in SAME_DRAWS.items():
                text = text.replace(old, new)
            (tmp_path / named[1]).write_text(re.sub(r"# (?=server_update:|evaluate:)", "", text) if own_server else text)
    monkeypatch.setattr(sys, "argv", ["fed.py"])
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("fed", "port"):
        monkeypatch.delitem(sys.modules, name, raising=False)
    np.random.seed(0)
    torch.manual_seed(0)
    script = runpy.run_path(str(tmp_path / "fed.py"), run_name="__main__")
    x, y = script["test_set"].tensors
    outputs = script["model"](x)
    last = events(simulate(spec=tmp_path / "port.yml", overrides=["rounds=3", "algorithm.clients_per_round=10"]), "evaluation")[-1]
    assert last["loss"] == pytest.approx(torch.nn.functional.nll_loss(outputs, y).item(), abs=1e-5)
    assert last["top_1"] == pytest.approx(100 * (outputs.argmax(1) == y).double().mean().item())
    assert not [each.message for each in caplog.records if each.levelname == "WARNING"]


@pytest.fixture
def page(tmp_path, monkeypatch):
    """A folder with the files of the page, in which every batch is all of a client's data."""
    for _, text in blocks("docs/tutorial.md"):
        if named := re.match(r"# (\w+\.\w+)\n", text):
            for old, new in (SAME_DRAWS | {"local_data, 32": "local_data, 150"}).items():
                text = text.replace(old, new)
            (tmp_path / named[1]).write_text(text)
    monkeypatch.setattr(sys, "argv", ["fed.py"])
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("fed", "port", "momentum", "personal"):
        monkeypatch.delitem(sys.modules, name, raising=False)
    return tmp_path


def run_with(folder, **settings):
    """Run port.yml with other settings, and return the last evaluation."""
    spec = yaml.safe_load((folder / "port.yml").read_text())
    spec["allow"] += ["momentum", "personal"]
    spec["job_conf"]["algorithm"]["fedavg"]["clients_per_round"] = 10
    spec["job_conf"] |= {"rounds": 3} | settings
    (folder / "port.yml").write_text(yaml.safe_dump(spec))
    return events(simulate(spec=folder / "port.yml"), "evaluation")[-1]


def edit_port(folder, old, new):
    text = (folder / "port.py").read_text()
    assert old in text
    (folder / "port.py").write_text(text.replace(old, new))


def plain_rounds(train, mix):
    """Return each client's model after three rounds of `train(client, model, data, step)` and `mix(client, weights)`."""
    port = importlib.import_module("port")
    whole, _, groups = port.data()
    models = [port.model() for _ in groups]
    for step in (1, 2, 3):
        for client, model in enumerate(models):
            train(client, model, Subset(whole, groups[client]), step)
        weights = copy.deepcopy([each.state_dict() for each in models])
        for client, model in enumerate(models):
            model.load_state_dict(mix(client, weights))
    return models


def mean(weights):
    return {name: torch.stack([each[name] for each in weights]).mean(0) for name in weights[0]}


def server_mean(client, weights):
    return mean(weights)


def with_rate(rate):
    return lambda client, model, data, step: sys.modules["port"].client(model, None, data, rate(step))


def loss_of(model):
    x, y = sys.modules["port"].data()[1].tensors
    return torch.nn.functional.nll_loss(model(x), y).item()


@pytest.mark.docs
def test_a_kept_optimizer_keeps_its_momentum(page):
    clients = [importlib.import_module("momentum").Client(0.1) for _ in range(10)]
    models = plain_rounds(lambda client, model, data, step: clients[client](model, None, data), server_mean)
    assert run_with(page, local_update={"_target_": "momentum.Client", "lr": 0.1})["loss"] == pytest.approx(loss_of(models[0]), abs=1e-5)


@pytest.mark.docs
def test_the_learning_rate_decays(page):
    expected = loss_of(plain_rounds(with_rate(lambda step: 0.1 * 0.99 ** (step - 1)), server_mean)[0])
    edit_port(page, "local_data, lr):", "local_data, lr, step):")
    edit_port(page, "    weights, loss =", "    local.lr = lr * 0.99 ** (step - 1)\n    weights, loss =")
    del sys.modules["port"]
    assert run_with(page)["loss"] == pytest.approx(expected, abs=1e-5)


@pytest.mark.docs
def test_peers_train_and_average_with_their_neighbours(page):
    models = plain_rounds(with_rate(lambda step: 0.1), lambda peer, weights: mean([weights[(peer + k) % 10] for k in (-1, 0, 1)]))
    last = run_with(page, algorithm={"d_psgd": {"local_epochs": 2}}, topology="ring")
    assert last["loss"] == pytest.approx(np.mean(list(map(loss_of, models))), abs=1e-5)


@pytest.mark.docs
@pytest.mark.parametrize("kept", ["head", "model"])
def test_a_personalised_port_reports_each_clients_own_model_on_its_own_samples(kept, page):
    def mix(client, weights):
        return mean(weights) | {name: each for name, each in weights[client].items() if kept == "model" or name.startswith("2.")}

    models, port = plain_rounds(with_rate(lambda step: 0.1), mix), sys.modules["port"]
    tests = [Subset(port.data()[1], range(client, 290, 10)) for client in range(10)]
    expected = 100 * np.mean([port.fed.test(model, test) for model, test in zip(models, tests, strict=True)])
    lists = "[fed.Subset(train, groups[k]) for k in groups], [fed.Subset(test, range(k, 290, 10)) for k in groups]"
    edit_port(page, "return train, test, groups", f"return {lists}")
    del sys.modules["port"]
    if kept == "head":
        settings = {"algorithm": {"fedper": {"clients_per_round": 10, "overcommit": 1, "local_epochs": 2, "weighting": "uniform", "head": ["2"]}}}
    else:
        settings = {"local_update": {"_target_": "personal.client", "lr": 0.1}, "personal_model": {"_target_": "personal.load_own"}}
    assert run_with(page, **settings)["nodes_mean"] == pytest.approx(expected)
