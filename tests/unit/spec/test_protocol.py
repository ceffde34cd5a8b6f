"""Another federated algorithm keeps the written cohort and local work, wherever it is chosen."""

import json

import pytest
import yaml

from kuiper.cli.check import check
from kuiper.config.compose import compose
from kuiper.config.load import load

KEYS = ("clients_per_round", "overcommit", "local_steps", "local_epochs", "weighting")
CONF = {"algorithm": {"fedavg": {"clients_per_round": 5, "overcommit": 1.2, "local_epochs": 2}}, "num_workers": 20, "rounds": 1,
        "dataset": "digits", "model": "softmax", "client_holdout": 0.25}
WAYS = ["method", "grid", "option", "argument", "sweep", "heir"]


def choosing(folder, way, choice, conf=CONF):
    """Return the path, options and arguments of a spec whose last job has another algorithm."""
    (folder / "groups/algorithm").mkdir(parents=True)
    (folder / "groups/algorithm/mine.yaml").write_text("defaults: [fedprox, _self_]\nlocal_steps: 7\n")
    study = {"method": {"methods": {"A": {}, "B": {"algorithm": choice}}}, "grid": {"grid": {"algorithm": ["fedavg", choice]}}}
    spec = {"job_name": "job", "mode": "simulate", "job_conf": conf, "study": study.get(way)}
    (folder / "base.yml").write_text(yaml.safe_dump(spec))
    (folder / "heir.yml").write_text(yaml.safe_dump({"defaults": ["base"], "job_conf": {"algorithm": choice}}))
    text = json.dumps(choice).replace('"', "").replace(" ", "")
    arguments = {"argument": [f"algorithm={text}"], "sweep": [f"algorithm=fedavg,{text}"]}.get(way, [])
    return folder / ("heir.yml" if way == "heir" else "base.yml"), [f"algorithm={json.dumps(choice)}"] * (way == "option"), arguments


def used(path, options, arguments):
    spec = load(path, options, simulate=True, arguments=arguments, multirun=True).each()[-1]
    algorithm = compose(spec, True)["conf"]["algorithm"]
    return [algorithm.get(key) for key in KEYS]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("choice, expected", [
    ("fedprox", [5, 1.2, 20, 2, "samples"]),
    ("scaffold", [5, 1.2, 20, 2, "uniform"]),
    ({"fednova": {"local_steps": 3, "clients_per_round": 4}}, [4, 1.2, 3, None, "samples"]),
    ("local_only", [20, 1.2, 20, 2, None]),
    ("mine", [5, 1.2, 7, None, "samples"]),
])
def test_the_written_settings_are_kept_unless_the_algorithm_has_its_own(way, choice, expected, tmp_path):
    assert used(*choosing(tmp_path, way, choice)) == expected


@pytest.mark.parametrize("way", ["method", "grid", "option", "heir"])
@pytest.mark.parametrize("choice", ["fedprox", "local_only", {"fedprox": {"local_steps": 3}}])
def test_that_draws_no_warning(way, choice, tmp_path, capsys):
    path, options, _ = choosing(tmp_path, way, choice)
    assert check(path, options, simulate=True) == 0
    assert "warning" not in capsys.readouterr().err


def test_a_later_option_replaces_the_local_work(tmp_path):
    path, options, _ = choosing(tmp_path, "option", "fedprox")
    assert used(path, [*options, "algorithm.local_steps=3"], [])[:4] == [5, 1.2, 3, None]


def test_a_dotted_key_is_kept(tmp_path):
    conf = CONF | {"algorithm": "fedavg", "algorithm.local_epochs": 2}
    assert used(*choosing(tmp_path, "grid", "fedprox", conf)) == [10, 1, 20, 2, "samples"]


def test_the_steps_of_another_family_are_not_kept(tmp_path):
    conf = CONF | {"algorithm": {"d_psgd": {"local_steps": 3}}}
    assert used(*choosing(tmp_path, "option", "fedprox", conf))[2] == 20


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("choice, written", [("fedprox", "uniform"), ("scaffold", "samples")])
def test_a_written_weighting_is_kept(way, choice, written, tmp_path):
    assert used(*choosing(tmp_path, way, choice, CONF | {"algorithm": {"fedavg": {"weighting": written}}}))[-1] == written
