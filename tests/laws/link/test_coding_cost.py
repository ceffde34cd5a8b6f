"""The virtual clock charges for encoding and decoding, if a spec asks for it."""

import numpy as np
import pytest

import kuiper
from kuiper.analysis.groups import compression_notes
from kuiper.cluster.commands.plan import plan
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from tests.reference.simulation import BASE, BATCH, CLASSES, FEATURES, N, Simulation

WIDTH = CLASSES * (FEATURES + 1)
ENCODE, DECODE, COMPUTE = 0.3, 0.07, 3 * BATCH / 1000  # seconds
COST = {"encode": 1e9 * ENCODE / WIDTH, "decode": 1e9 * DECODE / WIDTH}
COSTS = {"compression_cost": {"qsgd": COST, "power_sgd_all_reduce": COST}}
CONF = {"compressor": "qsgd", "devices": "uniform", "steps": 3}
ROUNDS = {"steps": None, "rounds": 3}


def clocks(folder, conf):
    return np.array([step["clock"] for step in Simulation(folder, conf).events("step")])


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("conf", "decoded"), [
    ({"algorithm": "parameter_server"}, N),
    ({"algorithm": "parameter_server", "quorum": 4}, 4),
    (ROUNDS | {"algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 1}}}, 3),
    (ROUNDS | {"algorithm": {"fedbuff": {"concurrency": 1, "buffer": 1, "local_steps": 1}}}, 1),
    ({"algorithm": "all_reduce"}, N),
    ({"algorithm": "all_reduce", "compressor": "power_sgd_all_reduce"}, 1),
    ({"algorithm": {"d_psgd": {"order": "adapt_then_combine"}}, "topology": "ring"}, 2),
])
def test_a_step_takes_one_encoding_and_a_decoding_per_message(conf, decoded, tmp_path):
    assert clocks(tmp_path, CONF | conf | COSTS) == pytest.approx((COMPUTE + ENCODE + decoded * DECODE) * np.arange(1, 4))


@pytest.mark.parametrize("conf", [{}, COSTS | {"compressor": "none"}])
def test_otherwise_only_the_model_takes_time(conf, tmp_path):
    assert clocks(tmp_path, CONF | {"algorithm": "all_reduce"} | conf) == pytest.approx(COMPUTE * np.arange(1, 4))


def test_a_slow_device_encodes_slowly(tmp_path):
    run = Simulation(tmp_path, CONF | COSTS | {"algorithm": "parameter_server", "devices": {"lognormal": {"kbit_per_s": 1e15}}})
    slowest = run.ms_per_sample.max()
    expected = COMPUTE * slowest + ENCODE * slowest / np.median(run.ms_per_sample) + N * DECODE
    assert run.events("step")[0]["clock"] == pytest.approx(expected)


@pytest.mark.parametrize(("costs", "messages"), [({}, 2), ({"compression_cost": {"qsgd": {"encode": 0, "decode": 0}}}, 1)])
def test_with_costs_a_message_to_oneself_takes_no_bandwidth(costs, messages, tmp_path):
    conf = {"algorithm": "all_reduce", "num_workers": 2, "devices": {"uniform": {"kbit_per_s": 8.0}}}
    [step, *_] = Simulation(tmp_path, CONF | conf | costs).events("step")
    assert step["clock"] == pytest.approx(COMPUTE + messages * step["bytes_out"] / 2 / 1000)


def test_a_report_says_when_compression_was_free(tmp_path):
    runs = []
    for name, conf in {"free": {}, "charged": COSTS, "plain": {"compressor": "none"}}.items():
        Simulation(tmp_path / name, CONF | {"algorithm": "all_reduce", "steps": 1} | conf)
        runs += kuiper.load(tmp_path / name)
    assert "no virtual time (qsgd)" in str(compression_notes(runs[::2])[0])
    assert "(qsgd in runs without compression_cost)" in str(compression_notes(runs)[0])
    assert not compression_notes(runs[1:])


@pytest.mark.parametrize("cost", [3, {"encode": 1}, {"encode": -1, "decode": 1}, {"encode": "1ns", "decode": 1}])
def test_a_malformed_cost_is_refused(cost):
    conf = BASE | CONF | {"algorithm": "all_reduce", "compression_cost": {"qsgd": cost}}
    with pytest.raises(SpecError, match="compression_cost .* needs encode and decode"):
        compose(load({"job_name": "job", "mode": "simulate", "job_conf": conf}))


def test_a_compressor_without_a_cost_beside_others_is_refused():
    conf = BASE | CONF | {"algorithm": "all_reduce", "compression_cost": {"qsdg": COST}}
    with pytest.raises(SpecError, match="has qsdg, and no entry for the compressor qsgd"):
        compose(load({"job_name": "job", "mode": "simulate", "job_conf": conf}))


def test_plan_measures_the_costs_of_each_compressor(tmp_path):
    study = {"grid": {"compressor": ["none", "top_k", "power_sgd_all_reduce"]}}
    conf = BASE | {"algorithm": "all_reduce", "steps": 1, "model": {"mlp": {"hidden": [1100, 1000]}}}
    spec = load({"job_name": "job", "mode": "simulate", "log_path": str(tmp_path), "study": study, "job_conf": conf})
    plain, *compressed = plan(spec, simulate=True, measure=True)
    assert plain["ms_per_sample"] > 0 and "compression_cost" not in plain
    names = study["grid"]["compressor"][1:]
    costs = [job["compression_cost"][name][key] for job, name in zip(compressed, names, strict=True) for key in COST]
    assert min(costs) > 0 and len(set(costs)) == 4
