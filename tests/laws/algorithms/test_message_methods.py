"""Methods whose messages vary in keys and shapes equal a plain loop on the MNIST CNN, and are charged what they send."""

import copy
import inspect
import sys
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch.utils._pytree import tree_leaves

from examples.fedproto import fedproto
from kuiper import random
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.results.caveats import caveats_in
from tests.laws import clustering_server, fedkd
from tests.laws.fedkd import BodyAndHead
from tests.support.building import PartBuilder
from tests.support.jobs import ROOT, events
from tests.support.simulating import simulate

CLIENTS, ROUNDS = 3, 3
CONF = {"algorithm": {"local_only": {"clients_per_round": CLIENTS, "overcommit": 1, "local_steps": 1}}, "num_workers": CLIENTS, "rounds": ROUNDS,
        "dataset": {"_target_": "tests.laws.own_servers.images"}, "client_holdout": 0.1, "batch_size": 8, "self_check": False,
        "model": {"_target_": "tests.laws.fedkd.BodyAndHead"}, "optimizer": {"sgd": {"lr": 0.05}}}


def call(function, *args, **offered):
    return function(*args, **{name: each for name, each in offered.items() if name in inspect.signature(function).parameters})


def payload(messages):
    return sum(each.nbytes for each in tree_leaves(messages))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("method", [fedproto, fedkd, clustering_server])
def test_a_method_equals_its_plain_loop_and_its_bytes_are_those_of_its_tensors(method, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    functions = {"local_update": "client", "server_update": "server", "server_message": "message"}
    simulate(tmp_path, CONF | {key: {"_target_": f"{method.__name__}.{name}"} for key, name in functions.items()}, allow=["examples", "tests.laws"])
    builder = PartBuilder(compose(load(tmp_path / "job.yml", simulate=True), True, "run"))
    batches = builder.learner().batches
    random.seed_torch(1, "initial weights")
    first, state, uploaded = BodyAndHead((1, 28, 28), 10), {}, set()
    models = [copy.deepcopy(first) for _ in range(CLIENTS)]
    for step, line in enumerate(events(tmp_path, "step"), 1):
        clients = [SimpleNamespace(id=node, upload={}) for node in range(CLIENTS)]
        sent = [copy.deepcopy(call(method.message, first, state=state, client=node)) for node in range(CLIENTS)]
        for client, model, received in zip(clients, models, sent):
            data = [batches.data.train.take(batches.indices(np.array([client.id]), step)[0])]
            call(method.client, model, data, torch.optim.SGD(model.parameters(), 0.05), received, client.upload, step=step, state={}, label_counts=torch.ones(10))
        call(method.server, first, clients, state, step=step, aggregate=lambda each: torch.stack(each).mean(0))
        by_hand = payload([each.upload for each in clients]), payload(sent)
        assert by_hand[0] <= line["bytes_in"] <= 1.05 * by_hand[0] and by_hand[1] <= line["bytes_out"] <= max(1.05 * by_hand[1], 40 * CLIENTS)
        uploaded |= {payload(each.upload) for each in clients}
    expected = {name: each for node, model in enumerate(models) for name, each in model.state_dict(prefix=f"{node}/").items()}
    torch.testing.assert_close(load_file(tmp_path / "ps" / "private.safetensors"), expected)
    assert step == ROUNDS and (len(uploaded) > 1 or method is clustering_server) and not caveats_in(tmp_path)
