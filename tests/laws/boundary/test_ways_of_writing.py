"""Each way of writing, in each kind of function, equals a plain loop with separate objects or stops with the remedy."""


import pytest
import torch

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import KuiperError
from tests.laws import ways
from tests.laws.own_jobs import weights
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.node_data import full_batches
from tests.support.plain_loop import instantiate, plain_loop, seed
from tests.support.resuming import forget_last_checkpoint, run_config

WITH_MODEL = ("train_step", "local_update", "evaluate", "server_update", "server_message")
KINDS = (*WITH_MODEL, "aggregator", "pre_aggregator", "attack", "selector", "compressor", "partition")
WAYS = (*ways.OTHERS, *ways.IN_STATE, *ways.ON_MODEL)
CELLS = [(kind, way) for kind in KINDS for way in WAYS if kind in WITH_MODEL or way not in ways.ON_MODEL]
STOPS = {
    "state": {"evaluate": "client_holdout", "server_message": "change `state` in `server_update`", "selector": "subclass of kuiper.selection.Selector",
              "compressor": "'state' that nothing gives", "partition": "'state' that nothing gives"},
    "attributes": {"selector": "self.calls.*only in __init__",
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


def conf_of(kind, way):
    """FedAvg in which a batch is a client's whole data, so that a plain loop needs no order of samples."""
    conf = {"algorithm": {"fedavg": {"clients_per_round": 2 if kind == "selector" else ways.CLIENTS, "overcommit": 1, "local_steps": 2}},
            "num_workers": ways.CLIENTS, "dataset": named("data"), "model": named("net"), "partition": named("in_order"), "clock": "virtual",
            "batch_size": ways.SAMPLES // ways.CLIENTS, "optimizer": {"sgd": {"lr": LR}}, "rounds": ROUNDS, "eval_interval": 1,
            "checkpoint_interval": 2, "evaluate": named("score"), "primary_metric": "loss", "self_check": kind in WITH_MODEL[:3]}
    conf |= {"server_message": {"local_update": named("train")}, "attack": {"num_byzantine": 1, "byzantine": [3], "f": 0}}.get(kind, {})
    return conf | {kind: named(target(kind, way), way=way)}


def spec(folder, kind, way, processes=0):
    return write_spec(folder, "ways", conf_of(kind, way), processes, allow=["tests.laws.ways"])


def assert_like_plain_loop(run_dir, kind, way):
    conf = conf_of(kind, way)
    seed("dataset")
    (x, y), test = (each.tensors for each in ways.data())
    data = full_batches(x, y, instantiate(conf["partition"])(y, ways.CLIENTS, None))
    server = plain_loop(ways.net, data, conf, rounds=ROUNDS, local_steps=2, lr=LR, cohort=2, byzantine=conf.get("byzantine", ())).server
    torch.testing.assert_close(weights(run_dir), server.weights(), rtol=0, atol=2e-5)
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(server.loss(test), abs=1e-4)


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
