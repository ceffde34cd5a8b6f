"""`server_select`, `send`, stale clients, the server's primary metric, and the objects of the server's functions."""

import itertools

import numpy as np
import pytest
import torch
from torch.nn import functional as F

from kuiper.algorithms.sent_weights import SentWeights
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.config.warnings import warnings
from kuiper.errors import KuiperError, ProtocolError
from tests.emulated_gpu import emulated_gpu
from tests.laws.deciding_servers import CLIENTS, FEDBUFF, JOB, ROUNDS, Net, algorithm, data, fn
from tests.laws.own_jobs import weights
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import events, trajectory, write_spec
from tests.support.simulating import simulate, ungrouped

ALLOW = ["tests.laws"]
HELD_OUT, SILOS = {"client_holdout": 0.25}, {"client_dataset": fn("silo"), "dataset": None, "partition": None}
SCALE = {"aggregator": fn("mean_with_scale", _context_=["scale"])}
SEND, GAP = {"server_message": fn("scaled")}, {"server_update": fn("describe"), "primary_metric": {"server_gap": "min"}}


def select(*ids):
    return {"server_select": fn("fixed", ids=list(ids))}


@pytest.fixture
def run(tmp_path):
    numbers = itertools.count()

    def run(conf, processes=0, pause_at=None):
        conf, folder = {key: value for key, value in (JOB | conf).items() if value is not None}, tmp_path / str(next(numbers))
        if processes:
            return forked.follow(write_spec(tmp_path, "real", conf, processes, allow=ALLOW))
        with ungrouped():
            simulate(folder, conf, pause_at, allow=ALLOW)
            return simulate(folder, conf, resume=True, allow=ALLOW) if pause_at else folder

    return run


def checked(folder, conf):
    return compose(load(write_spec(folder, "job", JOB | conf, 0, allow=ALLOW), simulate=True), True, "run")


def column(run_dir, name, event="step"):
    return [each[name] for each in events(run_dir, event)]


def warned(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


def saved_model(run_dir):
    model = Net().requires_grad_(False)
    model.load_state_dict(weights(run_dir))
    return model


@pytest.mark.parametrize(("conf", "pattern"), [
    (select(0) | {"selector": "oort"}, "server_select.*oort"),
    (select(0) | {"algorithm": FEDBUFF}, "server_select.*asynchronous"),
    (select(0) | {"central_dp": {"gaussian": {"noise": 1}}, "algorithm": algorithm(weighting="uniform", overcommit=1)}, "server_select.*central_dp"),
    (select(0) | {"attack": {"backdoor": {"forced": 1}}, "num_byzantine": 1}, "server_select.*attack.forced"),
    (SEND | SCALE, "aggregator.*`scale`.*`send`"),
    (SEND | {"algorithm": FEDBUFF}, "server_message.*asynchronous"),
    (SEND | HELD_OUT | {"algorithm": algorithm("local_only")}, "server_message.*local_only"),
    (SEND | HELD_OUT | {"save_model": "best"}, "save_model.*`send`"),
    ({"scores": ["client_models"], "evaluate": fn("score")}, "scores.*client_models.*`state`"),
    (GAP | {"eval_at_time": [1]}, "eval_at_time.*server_update"),
    (GAP | {"patience": 2, "validation": 0.2}, "patience.*server_update"),
    ({"primary_metric": "server_gap"}, "primary_metric.*server_gap"),
])
def test_check_refuses(tmp_path, conf, pattern):
    with pytest.raises(KuiperError, match=f"(?s){pattern}"):
        checked(tmp_path, conf)


@pytest.mark.parametrize(("conf", "key", "pattern"), [
    (select(), "server_select", "0 clients"),
    (select(*[0] * 6), "server_select", "6 clients.*clients_per_round.*5"),
    (select(1, 5), "server_select", "client 5.*`available`"),
    (select(-1), "server_select", "client -1"),
    (select(True, False), "server_select", "integer"),
    (select(1.0), "server_select", "integer"),
    (select(0, 1, 1) | {"aggregator": "median"}, "server_select", "client 1 2 times.*median"),
    (select(1, 1) | {"algorithm": algorithm("scaffold")}, "server_select", "control variates"),
    (select(0, 1) | {"aggregator": "median", "f": 1}, "server_select", "2 clients.*median"),
    ({"server_select": fn("writing")}, "server_select", "`state`"),
    ({"server_message": fn("ones", name="tail.bias", shape=[3])}, "server_message", "tail.bias.*body.weight"),
    ({"server_message": fn("ones", name="head.bias", shape=[1])}, "server_message", r"head.bias.*\[1\].*\[3\]"),
    ({"server_message": fn("ones", name="3.bias", shape=[3]), "model": fn("tied_net")}, "server_message", "3.bias.*shared"),
    (HELD_OUT | {"server_message": fn("ones", name="head.bias", shape=[3]), "algorithm": algorithm("fedper")}, "server_message", "head.bias.*shared"),
    (GAP | {"primary_metric": {"server_gaps": "min"}}, "primary_metric", "server_gaps.*round 1.*server_gap,"),
])
def test_a_fault_stops_the_job_with_its_key(run, conf, key, pattern):
    with pytest.raises(KuiperError, match=f"(?s){pattern}") as raised:
        run(conf)
    assert raised.value.key == key and raised.value.remedy


def test_a_repeated_client_trains_once_and_is_listed_each_time(run):
    run_dir = run(select(3, 1, 3) | {"server_update": fn("describe"), "rounds": 1})
    assert [column(run_dir, name) for name in ("clients", "server_clients", "rows")] == [[[1, 3, 3]], [3], [2]]
    alone = [weights(run(select(client) | {"rounds": 1})) for client in (1, 3)]  # They have 8 and 4 samples.
    torch.testing.assert_close(weights(run_dir), {name: (alone[0][name] + alone[1][name]) / 2 for name in alone[0]})


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("conf", [
    {"model": fn("tied_net"), "buffers": "aggregate"},
    {"engine": "batched", "model": "mlp", "algorithm": algorithm("fedprox")},
    {"algorithm": algorithm("feddyn")},
    HELD_OUT | {"algorithm": algorithm("fedper")},
    HELD_OUT | {"algorithm": algorithm("ditto")},
    HELD_OUT | {"fine_tune_steps": 2},
    {"algorithm": {"fedavg": {"clients_per_round": 3, "local_epochs": 1}}, "batch_size": 4, "compressor": "qsgd"},
    {"attack": {"ipm": {"knowledge": "own"}}, "num_byzantine": 1},
    {"schedule": {"_target_": "torch.optim.lr_scheduler.ReduceLROnPlateau"}, "validation": 0.1, "partition": "iid"},
])
def test_sending_each_client_the_global_weights_changes_no_bit(run, conf):
    assert trajectory(run(conf | {"server_message": fn("unchanged")})) == trajectory(run(conf))


@pytest.mark.parametrize("name", ["fedprox", "feddyn"])
def test_model_and_global_model_hold_the_sent_weights(run, name):
    assert max(column(run(SEND | {"algorithm": algorithm(name), "local_update": fn("compare_with_message")}), "train_error")) < 1e-6


def test_an_attack_gets_the_sent_weights_as_its_model(run):
    attack = {"attack": fn("to_zero", _acts_on_="rows"), "num_byzantine": 1, "byzantine": [2]}
    assert column(run(SEND | attack | select(1, 2) | {"server_update": fn("describe")}), "server_last_norm") == [0] * ROUNDS


@pytest.mark.parametrize(("conf", "name", "processes"), [({"scores": ["client_models"]}, "loss", 0), (SILOS | {"scores": ["nodes"], "clock": "wall"}, "nodes_mean", 2)])
def test_clients_are_scored_with_their_next_weights(run, conf, name, processes):
    run_dir, (x, y), losses = run(SEND | conf | {"primary_metric": "loss"}, processes), data()[1].tensors, []
    for client in range(CLIENTS):
        model = saved_model(run_dir)
        model.body.weight *= client / 4
        losses.append(F.cross_entropy(model(x), y))
    assert column(run_dir, name, "evaluation")[-1] == pytest.approx(np.mean(losses), abs=1e-5)


def test_weights_that_all_clients_get_are_not_scored(run):
    run_dir = run(SILOS | {"server_message": fn("ones", name="body.bias", shape=[5]), "scores": ["nodes"], "primary_metric": "loss"})
    x, y = data()[1].tensors
    assert column(run_dir, "nodes_mean", "evaluation")[-1] == pytest.approx(F.cross_entropy(saved_model(run_dir)(x), y).item(), abs=1e-5)


def test_sent_weights_on_the_emulated_gpu(run):
    conf = HELD_OUT | select(0, 2, 2) | {"model": "mlp", "server_message": fn("blend"), "server_update": fn("contributions"), "rounds": 2}
    with emulated_gpu():
        on_gpu = run(conf)
    torch.testing.assert_close(weights(on_gpu), weights(run(conf)))


@pytest.mark.parametrize("length", [8, 24])
def test_a_request_with_too_few_weights_or_a_broken_message_is_refused(length):
    with pytest.raises(ProtocolError):
        SentWeights(3).check(np.ones(length, np.uint8))


@pytest.mark.parametrize("message", [{}, {"scale": 1}])
def test_a_change_to_the_model_is_undone_and_reported_if_the_message_is_empty(run, caplog, message):
    run_dir = run({"server_message": fn("in_place", message=message), "local_update": fn("echo")})
    assert ["head.bias" in each and "`send`" in each for each in warned(caplog)] == ([] if message else [True])
    torch.testing.assert_close(weights(run_dir), weights(run({})))


@pytest.mark.parametrize(("clock", "processes"), [("virtual", 0), ("wall", 2)])
def test_stale_clients_have_their_own_weights(run, clock, processes):
    conf = {"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 5}}, "local_update": fn("count_up"), "server_update": fn("asked_in"), "clock": clock}
    run_dir = run(conf, processes)
    assert max(column(run_dir, "server_error")) < 1e-5 and np.max(column(run_dir, "staleness")) > 0


@pytest.mark.parametrize(("conf", "count"), [(SCALE, 0), ({"algorithm": FEDBUFF}, 0), (SCALE | {"algorithm": FEDBUFF}, 1)])
def test_scale_draws_a_warning_under_fedbuff(tmp_path, conf, count):
    assert sum("`scale`" in each for each in warnings(PartBuilder(checked(tmp_path, conf)).conf)) == count


@pytest.mark.parametrize("conf", [{}, HELD_OUT | {"algorithm": algorithm("fedper")}, {"local_update": fn("train"), "evaluate": fn("score_named_like_the_servers")}])
def test_a_number_of_the_server_is_the_primary_metric(run, conf, caplog):
    run_dir = run(GAP | conf, pause_at=3)
    assert column(run_dir, "server_gap", "evaluation")[1:] == [0, 3] and not warned(caplog)
    assert {(each["name"], each["lower_is_better"]) for each in column(run_dir, "score", "evaluation")} == {("server_gap", True)}


def test_that_number_chooses_the_best_model_and_ends_the_run(run):
    stopped = run(GAP | {"stop_at": {"server_gap": 0.5}, "eval_interval": 1})
    assert column(stopped, "step") == [1, 2, 3]
    torch.testing.assert_close(weights(run(GAP | {"save_model": "best", "eval_interval": 1})), weights(stopped))


def test_evaluate_may_still_return_a_primary_metric_with_the_servers_prefix(run):
    run_dir = run(GAP | {"evaluate": fn("score_named_like_the_servers"), "primary_metric": {"server_cost": "min"}})
    assert column(run_dir, "server_cost", "evaluation") == [7] * 3


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("message", "selection"), [(fn("counting", calls=[]), fn("rotating", calls=[])), (fn("Counting"), fn("Rotating"))])
def test_only_real_calls_change_the_servers_objects_and_a_resume_keeps_them(run, message, selection, caplog):
    conf = {"server_message": message, "server_select": selection, "local_update": fn("echo"), "evaluate": fn("score_with_message"), "self_check": True}
    run_dir = run(HELD_OUT | conf, pause_at=3)
    assert column(run_dir, "train_calls") == [1, 2, 3, 4, 5, 6] and column(run_dir, "calls", "evaluation") == [1, 4, 7]
    assert column(run_dir, "train_temperature") == [2] * ROUNDS and not warned(caplog)
    assert column(run_dir, "clients") == [[0, 1], [0, 2], [0, 3], [0, 4], [0], [0, 1]]


@pytest.mark.parametrize(("hook", "processes"), [(False, 0), (True, 0), (False, 2)])
def test_attributes_of_the_servers_model_count_on_client_datasets_or_are_reported(run, hook, processes, caplog):
    run_dir = run(SILOS | {"server_update": fn("calibrate", hook=hook), "scores": ["nodes"], "primary_metric": "loss"}, processes)
    (x, y), last = data()[1].tensors, events(run_dir, "evaluation")[-1]
    loss = F.cross_entropy(saved_model(run_dir)(x) / 3 + torch.tensor([ROUNDS / 4, 0, 0]), y).item()
    assert [last["loss"], last["nodes_mean"]] == pytest.approx([loss] * 2, abs=1e-5)
    assert ["_forward_hooks" in each for each in warned(caplog)] == [True] * hook
    torch.testing.assert_close(weights(run_dir), weights(run(SILOS)))
