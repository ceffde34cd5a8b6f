"""Studies with `methods`, from the spec to tables and artifacts, also beside scripts."""

import json
from pathlib import Path

import pytest
import yaml
from scipy import stats

import kuiper
from kuiper.analysis.loading import load_chosen
from tests.support import scored_scripts
from tests.support.artifacts import says, unpacked, written

CONF = {"algorithm": "parameter_server", "dataset": "iris", "model": "softmax", "num_workers": 5, "steps": 6, "validation": 0.2}
METHODS = {"SGD": {}, "Median, slow (ours)": {"aggregator": "median", "optimizer.lr": 0.01}}


def submit(name, study, *options, **conf):
    """Run a study to its end, and return the number of runs that it has started."""
    before = len([*Path().glob("logs/*/*/*/config.yaml")])
    spec = {"job_name": name, "mode": "simulate", "study": study, "job_conf": CONF | conf}
    Path(f"{name}.yml").write_text(yaml.safe_dump(spec, sort_keys=False))
    says("submit", f"{name}.yml", "--follow", *options)
    return len([*Path().glob("logs/*/*/*/config.yaml")]) - before


def aggregators(name):
    runs = kuiper.load(name)
    return [(runs.axis(run, "method"), run.config["conf"]["aggregator"]["_name_"]) for run in runs]


def test_names_are_labels_and_an_artifact_has_the_latest(tmp_path, monkeypatch):
    assert submit("old", {"together": [{"aggregator": ["average", "median"], "optimizer.lr": [0.1, 0.01]}]}) == 2
    assert submit("paper", {"methods": METHODS}, **{"optimizer.lr": 0.1}) == 0
    more = METHODS | {"RFA": {"aggregator": "rfa"}}
    assert submit("paper", {"methods": more}, **{"optimizer.lr": 0.1}) == 1
    swapped = {"SGD": more["RFA"], "Ours": more["Median, slow (ours)"], "RFA": {}}
    assert submit("paper", {"methods": swapped}, **{"optimizer.lr": 0.1}) == 0
    expected = [("SGD", "rfa"), ("Ours", "median"), ("RFA", "average")]
    assert aggregators("paper") == expected and [row for row, _ in kuiper.table(kuiper.load("paper")).cells] == [*swapped]

    written("paper", tmp_path / "paper.zip")
    [spec] = unpacked(tmp_path / "paper.zip", tmp_path / "reader", monkeypatch).glob("*.yml")
    assert [*yaml.safe_load(spec.read_text())["study"]["methods"].items()] == [*swapped.items()]
    assert aggregators("paper") == expected
    says("submit", spec.name, "--follow")
    assert aggregators("paper") == expected


def test_artifacts_of_one_job_and_of_a_grid_that_reuses_methods(tmp_path):
    submit("paper", {"methods": METHODS})
    assert submit("grid", {"grid": {"optimizer.lr": [0.01]}}, aggregator="median") == 0
    for index, job in enumerate(["grid", kuiper.load("paper")[1].config["job"]["job_name"]]):
        written(job, tmp_path / f"{index}.zip")
        with pytest.MonkeyPatch.context() as patch:
            [spec] = unpacked(tmp_path / f"{index}.zip", tmp_path / f"reader{index}", patch).glob("*.yml")
            checked = says("check", spec.name).stdout
        assert "median" in checked and "lr=0.01" in checked


@pytest.mark.parametrize("tuning", [
    {"grid": {"batch_size": [2, 16]}, "tune": {"over": "batch_size"}},
    {"grid": {"num_workers": [5]}, "search": {"space": {"batch_size": [2, 16]}}},
], ids=["tune", "search"])
def test_each_method_is_tuned_under_its_name(tuning):
    assert submit("paper", {"methods": METHODS} | tuning) == 4
    table = kuiper.table(kuiper.load("paper"))
    assert [row for row, _ in table.cells] == [*METHODS]
    assert "(ours), 5" not in str(table) + says("status", "paper").stdout


def test_scripts_are_methods_of_a_study_and_beside_one():
    scored_scripts.submit("original", {"grid": {"seed": [1, 2, 3]}})
    scored_scripts.submit("both", {"methods": {"Slow": {}, "Fast": {scored_scripts.LR: 0.2}}})
    assert [entry.mean for entry in kuiper.table(kuiper.load("both")).cells.values()] == [
        scored_scripts.accuracy(rate, kuiper.load("both")[0].config["conf"]["seed"]) for rate in (0.1, 0.2)]

    submit("port", {"grid": {"seed": [1, 2]}})
    runs = load_chosen(["original", "port"])
    assert runs.axes["method"] == ["original", "parameter_server"]
    first, second = kuiper.table(runs).cells.values()
    expected = stats.ttest_ind([*first.values.values()], [*second.values.values()], equal_var=False).pvalue
    assert (first.p_value or second.p_value) == pytest.approx(expected)
    figure = json.loads(says("plot", "original", "port", "--x", "round", "--json").stdout)
    assert [len(row["seeds"]) for row in figure["configurations"]] == [3, 2]
