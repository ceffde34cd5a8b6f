"""A default value does not keep kuiper's argument from a function, unless it is a setting of the user's."""

import uuid

import pytest

from kuiper.boundary.functions import FUNCTIONS
from kuiper.config.arguments import named_arguments
from kuiper.errors import SpecError
from tests.laws.default_arguments import source
from tests.support.jobs import events, trajectory
from tests.support.simulating import simulate

JOB = {"algorithm": {"fedavg": {"local_steps": 1, "clients_per_round": 3}}, "num_workers": 3, "dataset": "digits", "model": "softmax", "rounds": 2}
ATTACKED, HELD_OUT = {"num_byzantine": 1}, {"client_holdout": 0.1}
PEERS = {"algorithm": {"d_psgd": {"local_steps": 1}}, "topology": "ring"}
CASES = [
    *((key, name, default, ATTACKED | (PEERS if key == "peer_update" else HELD_OUT if key == "evaluate" else {}))
      for key in ("train_step", "local_update", "peer_update", "evaluate")
      for name, default in (("byzantine", "False"), ("local_data", "None"))),
    ("local_update", "byzantine", "0", ATTACKED),
    ("local_update", "local_data", "()", {}),
    ("local_update", "exchange", "1", {}),
    ("evaluate", "node", "None", HELD_OUT),
    ("evaluate", "state", "None", {"scores": ["client_models"]}),
    ("server_message", "send", "None", {}),
    ("aggregator", "samples", "None", {}),
    ("aggregator", "layers", "None", {}),
    ("attack", "model", "None", ATTACKED),
    ("attack", "step", "0", ATTACKED),
]


def run(folder, monkeypatch, key, name, default, more):
    module = f"defaults_{uuid.uuid4().hex}"
    folder.mkdir()
    (folder / f"{module}.py").write_text(source(key, name, default))
    monkeypatch.syspath_prepend(folder)
    conf = JOB | more | {key: {"_target_": f"{module}.function", **more.get(key, {})}}
    if name == "state":
        conf["local_update"] = {"_target_": f"{module}.stateful"}
    if name == "exchange":
        conf |= {"local_update": {"_target_": f"{module}.reporting"}, "server_update": {"_target_": f"{module}.server"},
                 "algorithm": {"fedavg": JOB["algorithm"]["fedavg"] | {"exchanges": 2}}}
    run_dir = simulate(folder, conf, allow=[module])
    scores = [{name: each.get(name) for name in ("top_1", "loss", "nodes_mean")} for each in events(run_dir, "evaluation")]
    is_named = key in ("evaluate", "server_message") and named_arguments(conf, key, folder)
    return trajectory(run_dir), scores, is_named


@pytest.mark.quick("local_update-byzantine-False")
@pytest.mark.parametrize(("key", "name", "default", "more"), CASES, ids=["-".join(case[:3]) for case in CASES])
def test_a_placeholder_changes_nothing(key, name, default, more, tmp_path, monkeypatch, caplog):
    required = run(tmp_path / "required", monkeypatch, key, name, "", more)
    assert run(tmp_path / "default", monkeypatch, key, name, default, more) == required
    assert not [each for each in caplog.records if each.levelname == "WARNING" and "passes its own" in each.msg]


def test_every_argument_that_replaces_only_placeholders_has_a_case():
    assert {name for each in FUNCTIONS.values() for name in each.if_placeholder} <= {case[1] for case in CASES}


@pytest.mark.parametrize(("key", "name", "default", "more"), [
    ("local_update", "byzantine", 0.5, ATTACKED), ("aggregator", "layers", 3, {}), ("attack", "step", 0.5, ATTACKED),
])
def test_a_setting_with_the_name_of_an_argument_stays(key, name, default, more, tmp_path, monkeypatch):
    written = run(tmp_path / "written", monkeypatch, key, name, "None", more | {key: {name: default}})
    assert run(tmp_path / "default", monkeypatch, key, name, str(default), more) == written
    assert run(tmp_path / "passed", monkeypatch, key, name, "None", more) != written


def test_an_argument_that_the_job_cannot_supply_is_refused(tmp_path, monkeypatch):
    with pytest.raises(SpecError, match="(?s)takes `node`.*remove that argument"):
        run(tmp_path / "job", monkeypatch, "evaluate", "node", "None", {})


def test_the_second_parameter_gets_the_batches_whatever_its_name(tmp_path, monkeypatch):
    more = {"local_update": {"_target_": "misnaming.misnamed"}}
    (tmp_path / "misnaming.py").write_text(source("local_update", "node"))
    monkeypatch.syspath_prepend(tmp_path)
    first, *_, last = events(simulate(tmp_path, JOB | more, allow=["misnaming"]), "evaluation")
    assert last["loss"] < first["loss"]
