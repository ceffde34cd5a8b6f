"""A spec that is written as its paper states it gives the job that is written out, and a stored run keeps its own."""

from dataclasses import replace

import pytest

import kuiper
from kuiper import registry
from kuiper.cluster.prepare.compose import composed
from kuiper.config.bounds.schedule import summary_rows
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec

BASE = {"algorithm": "all_reduce", "num_workers": 8, "dataset": "digits", "model": "mlp", "steps": 4}
EPOCHS = {"steps": None, "epochs": 30}
TORCH = "torch.optim.lr_scheduler."
QUASI_GLOBAL = {"algorithm": "quasi_global", "topology": "ring"}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def spec(conf, **keys):
    return {"job_name": "j", "mode": "simulate", "job_conf": BASE | conf, **keys}


def confs(conf, stored=None, **keys):
    loaded = load(spec(conf, **keys))
    loaded = replace(loaded, is_of_stored_run=True, stored_confs={"": stored}) if stored else loaded
    return [config["conf"] for _, config in composed(loaded, True)]


def lengths(largest, warmup):
    """Return a schedule for each length of each built-in schedule, and some of PyTorch's."""
    values = {"milestones": [10, largest], "every": largest, "warmup": warmup}
    found = [{name: {"milestones": [10]} | {key: value} if name == "multistep" else {key: value}}
             for name, conf in registry.table("schedule").items() for key, value in values.items() if key in conf]
    of_torch = {"CosineAnnealingLR": {"T_max": largest}, "MultiStepLR": {"milestones": [10, largest]}, "StepLR": {"step_size": largest}}
    return found + [{"_target_": TORCH + name, **given} for name, given in of_torch.items()]


@pytest.mark.quick(rows=2)
@pytest.mark.parametrize("fitting, longer", list(zip(lengths(30, 6), lengths(31, 7), strict=True)), ids=str)
def test_lengths_within_the_epochs_count_epochs(fitting, longer):
    [conf] = confs(EPOCHS | {"schedule": fitting})
    assert [conf] == confs(EPOCHS | {"schedule": fitting, "schedule.step_every": "epoch"})
    assert "counts epochs" in dict(summary_rows(conf))["schedule"]
    with pytest.raises(InvalidSpec, match="step_every"):
        confs(EPOCHS | {"schedule": longer})
    [in_steps] = confs(EPOCHS | {"schedule": fitting, "schedule.step_every": 1})
    assert in_steps["schedule"]["step_every"] == 1 and "step_every" not in confs({"steps": 30, "schedule": fitting})[0]["schedule"]


@pytest.mark.parametrize("schedule", [{"multistep": {"milestones": [10]}}, {"_target_": TORCH + "StepLR", "step_size": 10}], ids=str)
def test_a_stored_run_keeps_the_unit_of_its_schedule_at_any_length(schedule):
    [in_epochs], [in_steps] = confs(EPOCHS | {"schedule": schedule}), confs({"schedule": schedule})
    assert confs(EPOCHS | {"schedule": schedule, "epochs": 5}, in_epochs)[0]["schedule"] == in_epochs["schedule"]
    assert confs(EPOCHS | {"schedule": schedule}, in_steps | EPOCHS)[0]["schedule"] == in_steps["schedule"]


SHORT = [
    ({"compressor": "power_sgd"}, {"compressor": "power_sgd_all_reduce"}),
    ({"compressor": {"power_sgd": {"rank": 3, "error_feedback": False}}}, {"compressor": {"power_sgd_all_reduce": {"rank": 3, "error_feedback": False}}}),
    ({"compressor": {"_target_": "kuiper.compression.PowerSGD", "rank": 3}}, {"compressor": {"power_sgd_all_reduce": {"rank": 3, "error_feedback": False}}}),
    *(({"compressor": name}, {"row_dtype": name}) for name in ("float16", "bfloat16")),
    (QUASI_GLOBAL | {"optimizer.momentum": 0.7}, QUASI_GLOBAL | {"algorithm.beta": 0.7}),
    (QUASI_GLOBAL | {"optimizer.momentum": 0.7, "algorithm.beta": 0.7}, QUASI_GLOBAL | {"algorithm.beta": 0.7}),
    (QUASI_GLOBAL | {"optimizer": {"_target_": "torch.optim.SGD", "momentum": 0.7}},
     QUASI_GLOBAL | {"optimizer": {"_target_": "torch.optim.SGD", "momentum": 0.0}, "algorithm.beta": 0.7}),
]


@pytest.mark.quick
@pytest.mark.parametrize("short, written_out", SHORT, ids=str)
def test_the_short_form_is_the_job_that_is_written_out_also_in_a_fork(short, written_out):
    [conf] = confs(written_out)
    assert confs(short) == confs(short, stored=conf) == [conf]


@pytest.mark.parametrize("short, group", [({"compressor": "power_sgd"}, "compressor"), ({"compressor": "float16"}, "compressor"),
                                          (QUASI_GLOBAL | {"optimizer.momentum": 0.7}, "optimizer")], ids=str)
def test_a_run_of_an_earlier_release_keeps_its_setting(short, group):
    [plain] = confs(short | {"algorithm": "parameter_server", "topology": None})
    stored = confs(short)[0] | {group: plain[group]}
    [conf] = confs(short, stored)
    assert conf[group] == plain[group] and conf["row_dtype"] == "float32"


def test_a_reference_to_the_epochs_counts_epochs():
    [conf] = confs(EPOCHS | {"schedule": {"_target_": TORCH + "CosineAnnealingLR", "T_max": "${epochs}"}})
    assert (conf["schedule"]["T_max"], conf["schedule"]["step_every"]) == (30, "epoch")


def test_power_sgd_sends_each_gradient_where_an_attack_replaces_it():
    [conf] = confs({"compressor": "power_sgd", "num_byzantine": 1, "attack": "sign_flip"})
    assert conf["compressor"]["_name_"] == "power_sgd"


@pytest.mark.parametrize("nodes", [2, 3, 8])
def test_float16_sends_the_fewer_bytes_of_a_ring_and_of_an_exchange_among_all(nodes):
    weights = 64 * 200 + 200 + 200 * 10 + 10
    ring, among_all = (nodes - 1) * (2 + 4) * weights, nodes * (nodes - 1) * 2 * weights  # The mean returns in float32.
    run = kuiper.simulate(spec({"compressor": "float16", "num_workers": nodes, "steps": 1}), in_process=True)
    assert run.steps()["bytes_out"].iloc[-1] == pytest.approx(min(ring, among_all), rel=0.01)


WITHOUT_GRAPH = ["all_reduce", "no_comm", "parameter_server"]


@pytest.mark.quick(rows=2)
@pytest.mark.parametrize("name", WITHOUT_GRAPH)
@pytest.mark.parametrize("conf, grid, graphs", [
    ({"topology": "ring"}, {}, ["ring"]),
    ({"topology": "random_regular", "topology.degree": 2}, {}, ["random_regular"]),
    ({}, {"topology": ["ring", "chain"]}, ["ring", "chain"]),
], ids=str)
def test_an_algorithm_without_a_graph_runs_once(name, conf, grid, graphs):
    methods = {"A": {"algorithm": name}, "B": {"algorithm": "d_psgd"}}
    for study in ({"grid": {"algorithm": [name, "d_psgd"], **grid}}, {"methods": methods, **({"grid": grid} if grid else {})}):
        jobs = [(each["algorithm"]["_name_"], each.get("topology", {}).get("_name_")) for each in confs(conf, study=study)]
        assert sorted(jobs, key=str) == sorted([(name, None), *(("d_psgd", graph) for graph in graphs)], key=str)


def test_a_topology_that_no_job_uses_is_refused():
    with pytest.raises(InvalidSpec, match="topology"):
        confs({"topology": "ring"}, study={"grid": {"algorithm": ["all_reduce", "parameter_server"]}})
