"""Each way of writing, in each kind of function, equals a plain loop with separate objects or stops with the remedy."""

import copy
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from kuiper.boundary.seeding import seed_globals
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import KuiperError
from kuiper.random import keys, seed_torch
from tests.laws import ways
from tests.laws.own_jobs import weights
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.resuming import forget_last_checkpoint, run_config

WITH_MODEL = ("train_step", "local_update", "evaluate", "server_update", "server_message")
KINDS = (*WITH_MODEL, "aggregator", "pre_aggregator", "attack", "selector", "compressor", "partition")
WAYS = (*ways.OTHERS, *ways.IN_STATE, *ways.ON_MODEL)
CELLS = [(kind, way) for kind in KINDS for way in WAYS if kind in WITH_MODEL or way not in ways.ON_MODEL]
STOPS = {
    "state": {"evaluate": "client_holdout", "server_message": "change `state` in `server_update`", "selector": "subclass of kuiper.selection.Selector",
              "compressor": "'state' that nothing gives", "partition": "'state' that nothing gives"},
    "attributes": {**dict.fromkeys(("server_message", "selector"), "self.calls.*only in __init__"),
                   "compressor": "self.calls.*error_feedback"},
}
"""The remedies of the cells that stop, for the ways that keep something in `state` and on `self`."""
UNDONE = ("evaluate", "attributes")
"""The cell whose changes are undone with a warning, so that its last score is that of a new object, as in the plain loop."""
ROUNDS, LR = 4, 0.3


def named(name, **arguments):
    return {"_target_": f"tests.laws.ways.{name}", **arguments}


def target(kind, way):
    return kind if way in ways.IN_STATE else kind.title().replace("_", "")


def spec(folder, kind, way, processes=0):
    """FedAvg in which a batch is a client's whole data, so that a plain loop needs no order of samples."""
    conf = {"algorithm": {"fedavg": {"clients_per_round": 2 if kind == "selector" else ways.CLIENTS, "overcommit": 1, "local_steps": 2}},
            "num_workers": ways.CLIENTS, "dataset": named("data"), "model": named("net"), "partition": named("in_order"), "clock": "virtual",
            "batch_size": ways.SAMPLES // ways.CLIENTS, "optimizer": {"sgd": {"lr": LR}}, "rounds": ROUNDS, "eval_interval": 1,
            "checkpoint_interval": 2, "evaluate": named("score"), "primary_metric": "loss", "self_check": kind in WITH_MODEL[:3]}
    conf |= {"server_message": {"local_update": named("train")}, "attack": {"num_byzantine": 1, "byzantine": [3], "f": 0}}.get(kind, {})
    return write_spec(folder, "ways", conf | {kind: named(target(kind, way), way=way)}, processes, allow=["tests.laws.ways"])


def plain_loop(kind, way):
    """Return the final weights and loss. Every node has its own objects; only the seeds are taken from kuiper."""
    made = getattr(ways, target(kind, way))
    owners = {owner: made(way) if isinstance(made, type) else partial(made, way=way, state={}) for owner in (*range(ways.CLIENTS), "server")}
    server, nodes = owners["server"], list(range(ways.CLIENTS))

    def seed(purpose, *counters, job=1):
        seed_globals(int(keys(job, purpose, *counters)))

    seed("dataset")
    (x, y), test = (each.tensors for each in ways.data())
    shards = (server if kind == "partition" else ways.in_order)(y, ways.CLIENTS, None)
    seed_torch(1, "initial weights")
    model = ways.net()
    for step in range(1, ROUNDS + 1):
        seed("select globals", 0, step)
        chosen = sorted(server(np.array(nodes), 2, step).tolist()) if kind == "selector" else nodes
        seed("server_message", 0, step)
        received = server(copy.deepcopy(model)) if kind == "server_message" else None
        theta, updates = parameters_to_vector(model.parameters()).detach(), []
        for node in chosen:
            local, batches = copy.deepcopy(model), 2 * [(x[shards[node]], y[shards[node]])]
            optimizer = torch.optim.SGD(local.parameters(), LR)
            seed("dropout", node, 2 * step - 1)
            for batch in batches if kind == "train_step" else ():
                optimizer.zero_grad()
                owners[node](local, batch)
                optimizer.step()
            if kind != "train_step":
                (owners[node] if kind == "local_update" else partial(ways.train, received=received))(local, batches, optimizer)
            update = parameters_to_vector(local.parameters()).detach() - theta
            seed("compressor globals", node, step)
            updates.append(server.decode(owners[node].encode(update), len(update)) if kind == "compressor" else update)
        updates = torch.stack(updates)
        seed({"attack": "attack globals", "aggregator": "rule globals"}.get(kind, "pre_aggregator 0 globals"), 0, step)
        if kind == "attack":
            updates[3:] = server(updates[:3], 1)
        updates = server(updates, 0) if kind == "pre_aggregator" else updates
        vector_to_parameters(theta + (server(updates, 0) if kind == "aggregator" else updates.mean(0)), model.parameters())
        if kind == "server_update":
            seed("server_update", 0, step)
            server(model, [SimpleNamespace(id=node) for node in chosen])
    seed("evaluation", job=0)
    with torch.no_grad():
        loss = server(copy.deepcopy(model), [test])["loss"] if kind == "evaluate" else F.cross_entropy(model(test[0]), test[1])
    return model.state_dict(), float(loss)


def assert_like_plain_loop(run_dir, kind, way):
    expected, loss = plain_loop(kind, way)
    torch.testing.assert_close(weights(run_dir), dict(expected), rtol=0, atol=2e-5)
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(loss, abs=1e-4)


@pytest.mark.parametrize(("kind", "way"), CELLS)
def test_a_simulation_and_its_resume_equal_the_plain_loop_or_stop(kind, way, tmp_path, caplog):
    path = spec(tmp_path, kind, way)
    if remedy := STOPS.get("state" if way in ways.IN_STATE else way, {}).get(kind):
        with pytest.raises(KuiperError, match=f"(?s){kind}.*{remedy}"):
            run_config(compose(load(path, simulate=True), True, "run"), tmp_path)
        return
    run_config(config := compose(load(path, simulate=True), True, "run"), tmp_path)
    warnings = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert ["self.calls" in each for each in warnings] == ([True] if (kind, way) == UNDONE else []), warnings
    assert_like_plain_loop(tmp_path, kind, way)
    whole = weights(tmp_path)
    forget_last_checkpoint(tmp_path)
    run_config(config, tmp_path, resume=True)
    assert [event["step"] for event in events(tmp_path, "resumed")] == [2]
    torch.testing.assert_close(weights(tmp_path), whole, rtol=0, atol=0)


@pytest.mark.parametrize(("kind", "way"), [("local_update", "counter"), ("attack", "attributes"), ("compressor", "generators")])
def test_processes_equal_the_plain_loop(kind, way, tmp_path):
    assert_like_plain_loop(forked.follow(spec(tmp_path, kind, way, 2)), kind, way)
