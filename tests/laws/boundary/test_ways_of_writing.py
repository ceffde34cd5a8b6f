"""Each way of writing, in each kind of function, equals a plain loop with separate objects or stops with the remedy."""


import pytest
import torch

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import KuiperError
from tests.laws import ways
from tests.laws.own_jobs import weights
from tests.laws.way_jobs import CELLS, LR, ROUNDS, STOPS, UNDONE, conf_of
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.node_data import full_batches
from tests.support.plain_loop import instantiate, plain_loop, seed
from tests.support.resuming import forget_last_checkpoint, run_config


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


@pytest.mark.quick(rows=1)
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
