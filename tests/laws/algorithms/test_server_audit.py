"""The record and the caveats of a run describe the model that `server_update` leaves."""

import pytest
import torch

from kuiper.results.caveats import caveats_in
from tests.emulated_gpu import emulated_gpu
from tests.laws import own_servers as mine
from tests.laws.own_jobs import own
from tests.laws.own_server_jobs import ALLOW, BASE, fn
from tests.support.jobs import events
from tests.support.simulating import simulate

ATTACKED = {"attack": {"reverse": {"c": 5}}, "num_byzantine": 1, "byzantine": [2]}
DEFENDED = ATTACKED | {"aggregator": {"cge": {}}}
NORM = {"model": own("net", norm=True)}
ADAPTIVE = ATTACKED | {"attack": "optimal_ipm"}


def run(folder, conf, **options):
    return simulate(folder, BASE | conf, allow=ALLOW, **options)


def rated(run_dir):
    return [each["step"] for each in events(run_dir, "step") if "attackers_rejected" in each and "influence" in each]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("conf", "expected"), [
    (DEFENDED | {"server_update": fn("overwriting")}, {"settings unused": "aggregator cge had no effect"}),
    ({"server_optimizer": "fedadam", "server_update": fn("overwriting")}, {"settings unused": "server_optimizer fedadam"}),
    ({"algorithm": {"qfedavg": {"clients_per_round": 4, "local_steps": 2, "q": 1}}, "server_update": fn("overwriting")}, {"settings unused": "qfedavg"}),
    (DEFENDED | {"server_update": fn("aggregating")}, {}),
    (DEFENDED | {"server_update": fn("halving")}, {}),
    (ADAPTIVE | {"server_update": fn("overwriting", how="median")}, {"attack not adapted": "optimal_ipm"}),
    (ADAPTIVE | {"server_update": fn("nothing")}, {}),
    (ATTACKED | NORM | {"server_update": fn("overwriting", how="median")}, {"statistics undefended": "running statistics"}),
    (ATTACKED | NORM | {"server_update": fn("overwriting", how="median", statistics=True)}, {}),
    ({"server_update": fn("faulty_server", fault="global"), "self_check": True}, {"unchecked": "called again"}),
    ({"server_update": fn("overwriting"), "optimizer": {"sgd": {"lr": 1e30}}, "self_check": True}, {}),
    ({"evaluate": fn("without_state"), "primary_metric": "top_1", "scores": ["per_class", "nodes"], "server_update": fn("nothing")}, {"evaluate bypassed": "per_class"}),
])
def test_a_run_gets_exactly_the_caveats_that_apply(tmp_path, conf, expected):
    found = caveats_in(run(tmp_path, conf))
    assert found.keys() == expected.keys() and all(text in found[label] for label, text in expected.items()), found


def test_nondeterministic_kernels_do_not_hide_a_discarded_aggregator(tmp_path):
    with emulated_gpu():
        run_dir = run(tmp_path, DEFENDED | {"server_update": fn("overwriting_inexactly"), "self_check": False})
    assert "aggregator cge had no effect" in caveats_in(run_dir)["settings unused"]


def test_a_defence_that_starts_late_loses_the_rates_from_then_on_also_after_a_resume(tmp_path):
    conf = DEFENDED | {"server_update": fn("overwriting", start=5), "rounds": 9, "eval_interval": 7}
    run(tmp_path, conf, pause_at=7)
    run_dir = run(tmp_path, conf, resume=True)
    assert rated(run_dir) == [1, 2, 3, 4] and events(run_dir, "resumed")[0]["step"] == 7
    assert "(seen in round 6, 8, 9)" in caveats_in(run_dir)["settings unused"]


def test_a_function_that_builds_on_the_step_keeps_the_rates_and_the_deviation_is_that_of_its_result(tmp_path):
    conf = DEFENDED | {"rounds": 1}
    run(tmp_path / "seen", conf | {"server_update": fn("recording")})
    seen, vector = mine.CALLS[-1], lambda weights: torch.cat([each.flatten() for each in weights.values()])
    honest = torch.stack([vector(each.weights) for each in seen["clients"] if each.id != 2]).mean(0)
    halved = (vector(seen["before"]) + vector(seen["after"])) / 2
    run_dir = run(tmp_path / "halved", conf | {"server_update": fn("halving")})
    assert rated(run_dir) == [1]
    assert events(run_dir, "step")[0]["deviation"] == pytest.approx(float((halved - honest).norm()), rel=1e-4)


def test_a_write_to_global_model_is_reported_once(tmp_path, caplog):
    run(tmp_path, {"server_update": fn("writing_global_model")})
    assert caplog.text.count("it changed 0.weight of `global_model`") == 1
