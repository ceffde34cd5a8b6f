"""Defaults that depend on the algorithm, and those for which `check` asks."""

from dataclasses import replace

import pytest

from kuiper.config.bounds.topology import neighbourhood_f
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.runtime.build.settings import Settings
from kuiper.spec.schema import InvalidSpec
from tests.support.jobs import write_spec

FEDAVG, RING = {"algorithm": "fedavg", "steps": None, "rounds": 2}, {"algorithm": "robust_gossip", "topology": "ring"}
QUASI_GLOBAL = {"algorithm": "quasi_global", "topology": "ring", "optimizer.momentum": 0.9}
DILOCO = {"algorithm": {"diloco": {"local_steps": 2}}}


@pytest.fixture
def composed(tmp_path):
    def conf(keys):
        job = {"algorithm": "parameter_server", "dataset": "digits", "model": "mlp", "num_workers": 20, "steps": 72} | keys
        return compose(load(write_spec(tmp_path, "job", job, 0), simulate=True), True, "run")["conf"]

    return conf


@pytest.mark.parametrize(("keys", "z"), [({}, -1.5), ({"algorithm": "learn"}, -1.5), (DILOCO, -1.5), (FEDAVG, 1.5), (RING, 1.5)], ids=str)
def test_alie_takes_its_sign_from_what_nodes_send(keys, z, composed):
    keys = keys | {"num_byzantine": 1, "aggregator": "median"}
    assert composed(keys | {"attack": "alie"})["attack"]["z"] == composed(keys | {"attack": "little"})["attack"]["z"] == z
    for written in (-1.5, None):
        assert composed(keys | {"attack": {"alie": {"z": written}}})["attack"]["z"] == written


@pytest.mark.parametrize(("attack", "z"), [("alie", 1.5), ({"alie": {"z": -1.5}}, -1.5)], ids=str)
def test_servers_attack_models(attack, z, composed):
    keys = {"algorithm": "byzsgd", "aggregator": "median", "num_servers": 5, "num_byzantine_servers": 1, "server_attack": attack}
    assert composed(keys)["server_attack"]["z"] == z


@pytest.mark.parametrize(("line", "z"), [("", 1.5), ("z: -1.5", -1.5)])
def test_a_group_file_keeps_the_z_that_it_writes(line, z, composed, tmp_path):
    (tmp_path / "groups/attack").mkdir(parents=True)
    (tmp_path / "groups/attack/mine.yaml").write_text(f"defaults: [alie, _self_]\n{line}")
    assert composed(FEDAVG | {"num_byzantine": 1, "attack": "mine"})["attack"]["z"] == z


@pytest.mark.parametrize("keys", [{}, FEDAVG, DILOCO], ids=str)
def test_a_vote_on_updates_follows_their_size(keys, composed):
    assert composed(keys | {"aggregator": "sign_majority"})["aggregator"]["magnitude"] is None
    assert composed(keys | {"aggregator": {"sign_majority": {"magnitude": 1}}})["aggregator"]["magnitude"] == 1


@pytest.mark.parametrize(("keys", "stored", "used"), [
    ({"byzantine": [0, 1, 5]}, None, 1), ({"byzantine": [0, 2, 5]}, None, 2), ({"topology": "matchings"}, None, 1),
    ({"topology": "complete"}, 3, 3), ({"f": 2}, 2, 2), ({"num_byzantine": 0}, 0, 0),
], ids=str)
def test_f_in_gossip_is_the_most_attackers_beside_an_honest_node(keys, stored, used, composed):
    conf = composed(RING | {"aggregator": {"clipped_gossip": {"tau": 1}}, "num_byzantine": 3} | keys)
    assert (conf["f"], neighbourhood_f(conf), Settings.of({"conf": conf, "job": {"allow": []}}).f) == (stored, used, used)


@pytest.mark.parametrize(("keys", "key", "word", "answer"), [
    ({"schedule": "multistep"}, "milestones", "missing", {"schedule": {"multistep": {"milestones": [30]}}}),
    ({"aggregator": "rlr"}, "aggregator.threshold", "4 of 10", {"aggregator": {"rlr": {"threshold": 4}}}),
    ({"aggregator": "rlr"}, "aggregator.threshold", "8 of 40", {"aggregator.threshold": None}),
    (QUASI_GLOBAL | {"algorithm.beta": 0.5}, "optimizer.momentum", "twice", {"optimizer.momentum": 0}),
    (QUASI_GLOBAL | {"algorithm.beta": 0.5}, "optimizer.momentum", "0.9", {"algorithm.beta": 0}),
    (QUASI_GLOBAL | {"optimizer.nesterov": True}, "optimizer.momentum", "nesterov=false", {"optimizer.momentum": 0, "optimizer.nesterov": False}),
    (FEDAVG | {"aggregator": "fltrust"}, "aggregator", "fltrust_root", {"aggregator": "fltrust_root"}),
    ({"algorithm": "diloco"}, "algorithm.local_steps", "500", {"algorithm": {"diloco": {"local_steps": 500}}}),
    ({"algorithm": "diloco", "steps": None, "epochs": 3}, "algorithm.local_steps", "3 epochs", {"algorithm": {"diloco": {"local_steps": 5}}}),
    *(({"steps": None, "epochs": 30, "schedule": schedule}, "schedule.step_every", "30 epochs", {"schedule.step_every": unit})
      for unit in ("epoch", None) for schedule in ({"multistep": {"milestones": [15, 22, 60]}}, "exponential", {"cosine": {"warmup": 7}})),
    ({"train_step": "lightning", "optimizer.lr": 0.1}, "optimizer", "configure_optimizers", {"optimizer": "sgd"}),
    ({"steps": None, "epochs": 30, "schedule": "step"}, "schedule.step_every", "30 epochs", {"schedule": "cosine"}),
    ({"algorithm": "diloco", "steps": 500}, "algorithm.local_steps", "500", {"steps": 501}),
    *(({"algorithm": name}, "compressor", name, {"compressor": "none"}) for name in ("choco", "deep_squeeze")),
    *(({"algorithm": name, "num_byzantine": 2}, "aggregator", "2 attackers", {"aggregator": "average"})
      for name in ("byzsgd", "collectives", "learn", "robust_gossip")),
    ({"algorithm": "all_reduce", "compressor": "random_k"}, "compressor", "row_dtype", {"num_workers": 4}),
    ({"algorithm": "all_reduce", "compressor": "qsgd"}, "compressor", "by 2.5", {"compressor": {"qsgd": {"bits": 2}}}),
], ids=str)
def test_check_asks_where_no_default_is_right(keys, key, word, answer, composed):
    with pytest.raises(InvalidSpec) as raised:
        composed(keys)
    [problem] = raised.value.problems
    assert problem.key.endswith(key) and word in problem.message + problem.remedy
    composed(keys | answer)


def test_a_stored_run_whose_compressor_increases_traffic_can_be_forked(tmp_path):
    job = {"algorithm": "all_reduce", "dataset": "digits", "model": "mlp", "num_workers": 20, "steps": 8, "compressor": "qsgd"}
    spec = load(write_spec(tmp_path, "job", job, 0), simulate=True)
    with pytest.raises(InvalidSpec, match="row_dtype"):
        compose(spec, True)
    assert compose(replace(spec, is_of_stored_run=True), True)["conf"]["compressor"]["_name_"] == "qsgd"


@pytest.mark.parametrize(("keys", "group", "name", "value"), [(QUASI_GLOBAL | {"algorithm.beta": 0.5}, "optimizer", "momentum", 0.9), ({"aggregator": "rlr"}, "aggregator", "threshold", None)])
def test_a_stored_run_keeps_a_value_for_which_check_asks(keys, group, name, value, tmp_path):
    job = {"algorithm": "parameter_server", "dataset": "digits", "model": "mlp", "num_workers": 4, "steps": 8} | keys
    spec = load(write_spec(tmp_path, "job", job, 0), simulate=True)
    assert compose(replace(spec, is_of_stored_run=True), True)["conf"][group][name] == value


@pytest.mark.parametrize(("keys", "group", "expected"), [
    (FEDAVG | {"central_dp": {"gaussian": {"noise": 1}}}, "algorithm", {"weighting": "uniform"}),
    (FEDAVG | {"central_dp": "none"}, "algorithm", {"weighting": "samples"}),
    ({"algorithm": "relay_sgd"}, "topology", {"_name_": "tree"}),
    ({"algorithm": "relay_sgd", "topology": "chain"}, "topology", {"_name_": "chain"}),
    ({"optimizer.lr": 0.5, "worker_momentum": "mu2"}, "optimizer", {"_name_": "anytime", "lr": 0.5}),
], ids=str)
def test_a_choice_brings_the_defaults_that_it_needs(keys, group, expected, composed):
    assert composed(keys)[group].items() >= expected.items()
