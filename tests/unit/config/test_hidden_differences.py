"""`check` shows the inferred settings that matter, and warns once of each hidden difference."""

import json
import re
from pathlib import Path

import pytest
import yaml

from kuiper.cli.check import check
from kuiper.config import inferred
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.results.settings import hidden_differences

ROOT = Path(__file__).parents[3]
SOURCE = """
from torch import nn
def net(norm): return nn.Sequential(nn.Flatten(), nn.Linear(64, 10), nn.BatchNorm1d(10) if norm else nn.Identity())
def absent(): raise FileNotFoundError("only the hosts have these weights")
def split(labels, nodes, rng, growth): return [list(range(20 + growth * node)) for node in range(nodes)]
def server(model, clients): pass
def client(model, batches): pass
def mix(model, neighbours): pass
def mean(updates, f): pass
def optional(updates, f, samples=None): pass
def sampling(updates, f, samples=100): pass
class Weighted:
    def __call__(self, updates, f, samples): pass
"""
JOB = {"algorithm": "fedavg", "num_workers": 20, "dataset": "digits", "partition": "dirichlet", "model": {"mlp": {"norm": "batch"}}, "rounds": 2}
WEIGHTING = "algorithm.weighting: uniform"


def mine(name, **keys):
    return {"_target_": f"mine.{name}", **keys}


SERVERS, MEANS = {"server_update": [None, mine("server")]}, {"aggregator": ["average", mine("mean")]}
ATTACKS = {"attack": ["none", "label_flip", "sign_flip"]}


def write(folder, changes, together=None, pasted=(), grid=None):
    (folder / "mine.py").write_text(SOURCE)
    study = {"study": {"together": [together], "grid": {"seed": [1, 2]} | (grid or {})}} if together else {}
    spec = {"job_name": "job", "mode": "simulate", "allow": ["mine"], **study, "job_conf": JOB | changes}
    (folder / "conf.yml").write_text(yaml.safe_dump(spec, sort_keys=False) + "".join(f"  {line}\n" for line in pasted))
    return folder / "conf.yml"


def notes(path, capsys):
    code = check(path, as_json=True)
    report = json.loads(capsys.readouterr().out)
    assert code == 0, report
    return report["notes"]


def lines(found):
    return re.findall(r"`([^`]+)` in job_conf", " ".join(found))


STUDIES = {
    "BatchNorm": ({}, SERVERS, []),
    "fedbn": ({"client_holdout": 0.25}, {"algorithm": ["fedavg", "fedbn"]}, []),
    "buffers as an axis": ({}, SERVERS | {"buffers": ["reestimate", "aggregate"]}, []),
    "written for all": ({"buffers": "reestimate"}, SERVERS, []),
    "unequal clients": ({}, MEANS, [WEIGHTING]),
    "iid": ({"partition": "iid"}, MEANS, []),
    "equal sizes": ({"partition": {"dirichlet": {"sizes": "equal"}}}, MEANS, []),
    "takes samples": ({}, {"aggregator": ["average", mine("Weighted")]}, []),
    "samples has a default": ({}, {"aggregator": ["average", mine("optional")]}, []),
    "samples is a setting": ({}, {"aggregator": ["average", mine("sampling")]}, [WEIGHTING]),
    "robust": ({}, {"aggregator": ["average", "median"]}, []),
    "both unweighted": ({}, {"aggregator": ["median", mine("mean")]}, []),
    "a race": ({"num_byzantine": 4, "algorithm.overcommit": 1.3}, ATTACKS, ["byzantine_timing: device"]),
    "no race": ({"num_byzantine": 4}, ATTACKS, []),
}


@pytest.mark.parametrize(("changes", "axes", "expected"), STUDIES.values(), ids=STUDIES)
def test_check_prints_each_line_once_and_pasting_it_ends_the_warnings(changes, axes, expected, tmp_path, capsys):
    assert lines(notes(write(tmp_path, changes, axes), capsys)) == expected
    assert not notes(write(tmp_path, changes, axes, expected), capsys)


@pytest.mark.parametrize(("changes", "axes", "expected", "is_conditional"), [
    ({"partition": mine("split", growth=1)}, MEANS, [WEIGHTING], False),
    ({"partition": mine("split", growth=0)}, MEANS, [], False),
])
def test_a_build_tells_whether_the_users_partition_is_affected(changes, axes, expected, is_conditional, tmp_path, capsys):
    found = notes(write(tmp_path, changes, axes), capsys)
    assert (lines(found), " if " in "".join(found)) == (expected, is_conditional)


@pytest.mark.parametrize(("aggregator", "warnings"), [(mine("mean"), 1), (mine("Weighted"), 0), ("median", 0)])
def test_a_written_weighting_takes_effect_or_is_reported(aggregator, warnings, tmp_path, capsys):
    found = notes(write(tmp_path, {"aggregator": aggregator, "algorithm.weighting": "samples"}), capsys)
    assert sum("algorithm.weighting" in each for each in found) == warnings


def test_only_the_baseline_of_a_client_with_its_own_optimizer_can_have_a_schedule(tmp_path, capsys):
    clients = {"local_update": [None, mine("client")]}
    [note] = notes(write(tmp_path, {"schedule": "cosine"}, clients), capsys)
    assert "schedule has no effect" in note and "mine.client" in note
    assert not notes(write(tmp_path, {}, clients | {"schedule": ["cosine", None]}), capsys)


def test_a_study_names_a_written_weighting_once(tmp_path, capsys):
    [note] = notes(write(tmp_path, {"algorithm.weighting": "samples"}, MEANS), capsys)
    assert WEIGHTING in note


def test_an_axis_of_algorithms_gets_a_line_that_reaches_them(tmp_path, capsys):
    axes = {"algorithm": ["fedprox", "fedavg"], **MEANS}
    [note] = notes(write(tmp_path, {}, axes), capsys)
    line = yaml.safe_load(re.search(r"`([^`]+)` in study.grid", note)[1])
    assert not notes(write(tmp_path, {}, axes, grid=line), capsys)

    axes = {"algorithm": ["qfedavg", "fedavg", "fedavg"], "aggregator": [None, *MEANS["aggregator"]]}
    [note] = notes(write(tmp_path, {}, axes), capsys)
    axes["algorithm"][1:] = [{"fedavg": yaml.safe_load(re.search(r"`([^`]+)` in each algorithm", note)[1])} for _ in range(2)]
    assert not notes(write(tmp_path, {}, axes), capsys)


def test_the_summary_shows_the_values_that_are_used_if_they_matter(tmp_path, capsys):
    def rows(changes):
        assert check(write(tmp_path, changes)) == 0
        return dict(line.split(None, 1) for line in capsys.readouterr().out.splitlines())

    shown = rows({"aggregator": mine("mean")})
    assert "weighting=uniform" in shown["algorithm"] and "`samples`" in shown["weighting"]
    assert not rows({"aggregator": mine("mean"), "model": "mlp", "partition": "iid"}).keys() & {"weighting"}


def test_no_template_or_example_has_a_hidden_difference():
    studies = [path for pattern in ("configs/*.yml", "examples/*/*.yml") for path in ROOT.glob(pattern) if "\nstudy:" in path.read_text()]
    studies.remove(ROOT / "examples/script/script.yml")  # kuiper infers no settings of a script.
    assert studies
    for path in studies:
        configs = [compose(each, True) for each in load(path, ["seed=1"], simulate=True).each()]
        assert not hidden_differences([(config, inferred.settings(config)) for config in configs]), path
