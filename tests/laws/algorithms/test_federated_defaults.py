"""A federated spec that leaves a key out gets the result of the method's paper."""

import numpy as np
import pytest

import kuiper
from kuiper import registry
from kuiper.analysis.labels import differing_keys
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec
from tests.reference.simulation import BASE, N, Simulation
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

ROUNDS = [name for name, each in registry.table("algorithm").items() if "clients_per_round" in each]


def composed(folder, conf, options=(), simulated=True):
    spec = write_spec(folder, "job", BASE | {"rounds": 2} | conf, 0 if simulated else 1)
    return compose(load(spec, options, simulate=simulated), simulated)["conf"]


@pytest.mark.quick
def test_every_sampled_client_counts_also_the_largest(tmp_path):
    conf = {"algorithm": {"fedavg": {"clients_per_round": N - 1, "local_epochs": 1}}, "partition": "zipf", "rounds": 4}
    run = Simulation(tmp_path, conf)
    steps = run.events("step")
    assert all(len(step["clients"]) == N - 1 and not step["stragglers"] for step in steps)
    assert any(run.samples.argmax() in step["clients"] for step in steps)


@pytest.mark.parametrize("name", ["scaffold", "feddyn"])
@pytest.mark.parametrize("key, value", [("algorithm.overcommit", 1.5), ("deadline", 10)])
def test_control_variates_drop_clients_only_on_the_virtual_clock(name, key, value, tmp_path):
    conf = {"algorithm": {name: {"clients_per_round": 3}}}
    assert composed(tmp_path, conf, simulated=False)["clock"] == "wall"
    assert composed(tmp_path, conf | {key: value, "clock": "virtual"}, simulated=False)["clock"] == "virtual"
    with pytest.raises(InvalidSpec) as raised:
        composed(tmp_path, conf | {key: value}, simulated=False)
    [problem] = raised.value.problems
    assert problem.key == f"job_conf.{key}" and "clock: virtual" in problem.remedy


@pytest.mark.parametrize("name", ROUNDS)
def test_all_algorithms_have_the_same_cohort_and_work_and_local_only_trains_all(name, tmp_path):
    algorithm = composed(tmp_path, {"algorithm": name, "num_workers": 12, "client_holdout": 0.25})["algorithm"]
    found = [algorithm[key] for key in ("clients_per_round", "overcommit", "local_steps", "local_epochs")]
    assert found == [12 if name == "local_only" else 10, 1, 20, None]


def test_fednova_without_parameters_is_fedavg(tmp_path):
    fedavg, fednova = (Simulation(tmp_path / name, {"algorithm": name, "rounds": 2}) for name in ("fedavg", "fednova"))
    np.testing.assert_allclose(fednova.evaluated, fedavg.evaluated, atol=1e-6)


ATTACKED = {"algorithm": {"fedavg": {"local_steps": 1}}, "num_workers": 15, "num_byzantine": 4, "attack": "sign_flip"}


@pytest.mark.parametrize("changes, selector", [
    ({}, "stratified"), ({"attack": "none"}, "stratified"), ({"selector": "random"}, "random"),
    ({"attack": "none", "num_byzantine": 0}, "random"),
    ({"attack": {"backdoor": {"forced": 1}}, "dataset": "digits"}, "random"),
    ({"central_dp": {"gaussian": {"noise": 1}}, "algorithm.weighting": "uniform"}, "random"),
])
def test_the_default_selector_follows_the_attackers(changes, selector, tmp_path):
    assert composed(tmp_path, ATTACKED | changes)["selector"] == composed(tmp_path, {"algorithm": "fedavg", "selector": selector})["selector"]


@pytest.mark.parametrize("written, told", [({}, 3), ({"f": 10}, 1), ({"aggregator": "average"}, 1)])
def test_a_defence_is_told_of_all_forced_attackers(written, told, tmp_path):
    conf = {"num_workers": 100, "dataset": "digits", "attack": {"backdoor": {"forced": 3}}, "aggregator": "trimmed_mean"}
    assert np.ceil(composed(tmp_path, ATTACKED | conf | written)["f"] * 10 / 100) == told


def test_the_default_selector_is_no_difference_between_runs(tmp_path):
    changes = {}, {"num_byzantine": 0, "attack": "none"}, {"selector": "random"}
    attacked, clean, written = ({"job": {}, "conf": composed(tmp_path, ATTACKED | each)} for each in changes)
    assert "selector" not in differing_keys([attacked, clean]) and differing_keys([attacked, written]) == {"selector"}


@pytest.mark.quick
def test_no_default_round_exceeds_f_and_the_set_up_table_counts_those_that_do(tmp_path):
    conf = BASE | ATTACKED | {"byzantine": [0, 1, 2, 3], "aggregator": "trimmed_mean", "partition": "iid", "rounds": 30, "eval_interval": 30}
    runs = [simulate(tmp_path / "default", conf), simulate(tmp_path / "random", conf | {"selector": "random", "f": 4})]
    stratified, uniform = ([sum(client < 4 for client in step["clients"]) for step in events(run, "step")] for run in runs)
    over = sum(count > 3 for count in uniform)  # 4 of 15 are 2.67 of 10.
    assert set(stratified) == {2, 3} and over
    table = kuiper.table(kuiper.load(*runs), value="setup")
    assert {row["selector"]: row["rounds_over_f"] for row in table.records()} == {"stratified": 0, "random": over}
    assert "rounds with more attackers than f" in table.column_values
