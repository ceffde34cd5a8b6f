"""The user's server step and messages, against plain loops and against jobs without them."""

import copy
import json
import logging

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch.utils.data import default_collate

from kuiper import random
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.data.seeding import seed_globals
from kuiper.errors import KuiperError
from kuiper.runtime.build.builder import Builder
from kuiper.runtime.trial import trial
from tests.laws import own_servers as mine
from tests.laws import own_steps
from tests.laws.own_jobs import own, weights, without_counters
from tests.support.jobs import events, trajectory, write_spec
from tests.support.simulating import simulate

ALLOW = ["tests.laws"]


def fn(name, **parameters):
    return {"_target_": f"tests.laws.own_servers.{name}", **parameters}


def algorithm(name, **parameters):
    return {name: {"clients_per_round": 4, "overcommit": 1, "local_steps": 2, **parameters}}


BASE = {"algorithm": algorithm("fedavg"), "num_workers": 4, "dataset": own("data"), "model": own("net"), "batch_size": 8,
        "optimizer": {"sgd": {"lr": 0.05}}, "rounds": 3, "eval_interval": 3, "self_check": False}
METHOD = {"local_update": fn("client"), "server_update": fn("server"), "server_message": fn("message")}
ALONE = {"algorithm": algorithm("local_only"), "client_holdout": 0.25}
RECORDED = {"local_update": fn("constant_upload"), "server_update": fn("recording")}


@pytest.fixture
def run(tmp_path):
    def run(conf, name=None, **options):
        mine.CALLS.clear()
        return simulate(tmp_path / (name or str(len(list(tmp_path.iterdir())))), BASE | conf, allow=ALLOW, **options)

    return run


def configure(folder, conf):
    return compose(load(write_spec(folder, "job", BASE | conf, 0, allow=ALLOW), [], simulate=True), True, "run")


def message_of(error):
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    assert isinstance(error, KuiperError), error
    return str(error)


def plain_loop(folder, conf, shares, message, aggregate, flipped=()):
    """Three rounds over the functions of METHOD. Only sample indices and seeds are taken from kuiper."""
    builder = Builder(configure(folder, conf))
    batches = builder.learner(builder.adversary(), "cpu").batches
    samples = batches.data.train
    random.seed_torch(1, "initial weights")
    model = own_steps.net(conf.get("model", {}).get("norm", False))
    models, states, state, norms = [copy.deepcopy(model) for _ in range(4)], [{} for _ in range(4)], {}, []
    for step in (1, 2, 3):
        clients, before = [], copy.deepcopy(without_counters(model.state_dict()))
        for node, local in enumerate(models):
            seed_globals(int(random.keys(1, "server_message", node, step)))
            received, upload, sign = message(model, state, node), {}, -1 if node in flipped else 1
            if shares:
                local.load_state_dict(model.state_dict())
            data = [samples.take(batches.indices(np.array([node]), number)[0]) for number in (2 * step - 1, 2 * step)]
            seed_globals(int(random.keys(1, "dropout", node, 2 * step - 1)))
            mine.client(local, data, torch.optim.SGD(local.parameters(), lr=0.05), received, upload, states[node])
            upload["sums"] *= sign
            sent = {name: each + sign * (local.state_dict()[name] - each) for name, each in before.items()} if shares else {}
            clients.append(type("Client", (), {"id": node, "upload": upload, "weights": sent}))
        model.load_state_dict({name: aggregate([each.weights[name] for each in clients]) for name in clients[0].weights}, strict=False)
        seed_globals(int(random.keys(1, "server_update", 0, step)))
        norms.append(float(mine.server(model, clients, state, aggregate)["norm"]))
    return model, models, norms


def mean(tensors):
    return torch.stack(tensors).mean(0)


def median(tensors):
    return torch.stack(tensors).quantile(0.5, 0)


FLIPPED = {"aggregator": "median", "attack": "sign_flip", "num_byzantine": 1, "byzantine": [2]}


@pytest.mark.parametrize("attacked", [False, True])
def test_fedavg_equals_a_plain_loop(tmp_path, run, attacked):
    conf = METHOD | {"model": own("net", norm=True), "self_check": True} | (FLIPPED if attacked else {})
    run_dir = run(conf)
    model, _, norms = plain_loop(tmp_path, conf, True, lambda model, state, _: mine.message(model, state), *((median, [2]) if attacked else (mean,)))
    torch.testing.assert_close(weights(run_dir), without_counters(model.state_dict()))
    steps = events(run_dir, "step")
    assert [each["server_norm"] for each in steps] == pytest.approx(norms, rel=1e-5)
    assert [each.get("train_pulled") for each in steps] == [None, 1, 1]


@pytest.mark.parametrize("attacked", [False, True])
def test_local_only_with_a_message_per_client_equals_a_plain_loop(tmp_path, run, attacked):
    conf = METHOD | ALONE | {"server_message": fn("message_for"), "self_check": True} | (FLIPPED if attacked else {})
    run_dir = run(conf)
    _, models, norms = plain_loop(tmp_path, conf, False, mine.message_for, *((median, [2]) if attacked else (mean,)))
    expected = {f"{node}/{name}": each for node, model in enumerate(models) for name, each in model.state_dict().items()}
    torch.testing.assert_close(load_file(run_dir / "ps" / "private.safetensors"), expected)
    assert [each["server_norm"] for each in events(run_dir, "step")] == pytest.approx(norms, rel=1e-5)
