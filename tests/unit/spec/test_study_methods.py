"""`study.methods`: the jobs that named methods make, with grids, searches and overrides."""


import pytest
import yaml

from kuiper.cluster.prepare.compose import composed
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec
from tests.support.small_studies import CONF, spec

METHODS = {"SGD": {}, "Median": {"aggregator": "median"}, "Slow, robust (ours)": {"aggregator": "median", "optimizer.lr": 0.1}}


def jobs(study):
    """Return the method, aggregator and learning rate of each job."""
    return [(config["job"]["cell"]["method"], config["conf"]["aggregator"]["_name_"], config["conf"]["optimizer"]["lr"])
            for _, config in composed(study, True)]


def test_methods_are_one_axis_and_keep_the_keys_that_they_do_not_set(tmp_path):
    study = spec(tmp_path, {"grid": {"batch_size": [4]}, "methods": METHODS}, seed=[1])
    assert study.study.labels() == {"method": list(METHODS), "batch_size": ["4"], "seed": ["1"]}
    assert jobs(study) == [("SGD", "average", 0.5), ("Median", "median", 0.5), ("Slow, robust (ours)", "median", 0.1)]
    assert study.each()[2].job_name == "s/method=Slow,_robust_ours,batch_size=4,seed=1"


def test_names_that_are_unsafe_in_paths_get_different_safe_folders(tmp_path):
    names = ["w/o α", "w/o β", "../x", "$(x)", "2020"]
    study = spec(tmp_path, {"methods": {name: {"batch_size": size + 1} for size, name in enumerate(names)}})
    folders = [one.cell.name for one in study.each()]
    assert len(set(folders)) == 5 and not set("".join(folders)) & set("/$() αβ")
    assert study.study.labels()["method"] == names


def test_exclude_names_a_method(tmp_path):
    block = {"methods": METHODS, "grid": {"batch_size": [4, 8]}, "exclude": [{"method": ["SGD", "Median"], "batch_size": 8}]}
    assert [tuple(cell.labels.values()) for cell in spec(tmp_path, block).study.cells] == [
        ("SGD", "4"), ("Median", "4"), ("Slow, robust (ours)", "4"), ("Slow, robust (ours)", "8")]


@pytest.mark.parametrize(("option", "expected"), [
    ("method=Median", [("Median", "median", 0.5)]),
    ("method=[SGD,Median]", [("SGD", "average", 0.5), ("Median", "median", 0.5)]),
    ("~study.methods.Ours", [("SGD", "average", 0.5), ("Median", "median", 0.5)]),
    ("optimizer.lr=0.2", [("SGD", "average", 0.2), ("Median", "median", 0.2), ("Ours", "rfa", 0.2)]),
    ("optimizer.sgd.lr=0.2", [("SGD", "average", 0.2), ("Median", "median", 0.2), ("Ours", "rfa", 0.2)]),
    ("study.methods.Ours.aggregator=median", [("SGD", "average", 0.5), ("Median", "median", 0.5), ("Ours", "median", 0.1)]),
    ("study.methods.Ours.optimizer.lr=0.3", [("SGD", "average", 0.5), ("Median", "median", 0.5), ("Ours", "rfa", 0.3)]),
    ("study.methods.Median.optimizer.lr=0.3", [("SGD", "average", 0.5), ("Median", "median", 0.3), ("Ours", "rfa", 0.1)]),
])
@pytest.mark.parametrize("rate", [{"optimizer.lr": 0.1}, {"optimizer": {"sgd": {"lr": 0.1}}}], ids=["dotted", "nested"])
def test_overrides_select_and_change_methods(tmp_path, option, expected, rate):
    methods = {"SGD": None, "Median": {"aggregator": "median"}, "Ours": {"aggregator": "rfa", **rate}}
    study = spec(tmp_path, {"methods": methods}, option)
    assert jobs(study) == expected
    assert any("Ours" in note for note in study.notes) == option.startswith("optimizer")


def test_a_search_leaves_out_the_keys_that_a_method_lacks_or_sets(tmp_path):
    methods = {"SGD": {}, "Fixed": {"aggregator": "median", "optimizer.lr": 0.3}, "Clip": {"aggregator": "centered_clipping"}}
    search = {"space": {"optimizer.lr": [0.1, 0.2], "aggregator.tau": [1, 2]}, "trials": 4}
    study = spec(tmp_path, {"methods": methods, "search": search}, validation=0.2)
    tried = sorted((name, rate) for name, _, rate in jobs(study))
    assert tried == [*[("Clip", 0.1)] * 2, *[("Clip", 0.2)] * 2, ("Fixed", 0.3), ("SGD", 0.1), ("SGD", 0.2)]


def test_an_error_in_a_method_names_its_line_and_how_to_exclude_it(tmp_path):
    with pytest.raises(InvalidSpec) as raised:
        composed(spec(tmp_path, {"methods": {"A": {}, "B": {"aggregator": "medain"}}}), True)
    [problem] = raised.value.problems
    line = (tmp_path / "conf.yml").read_text().splitlines()[int(problem.location.rpartition(":")[2]) - 1]
    assert "medain" in line and "[{method: B}]" in problem.remedy


@pytest.mark.parametrize(("block", "options", "words"), [
    ({"grid": {"method": ["a"]}}, (), "axis of study.methods"),
    ({"grid": {"aggregator": ["rfa"]}}, (), "Median sets it too"),
    ({"grid": {"optimizer.sgd.lr": [1]}}, (), "(ours) sets it too"),
    ({"exclude": [{"aggregator": "median"}]}, (), "no key of this study"),
    ({"methods": {"A": "fedprox"}}, (), "must be keys of job_conf"),
    ({"methods": {"a\nb": {}}}, (), "one line of text"),
    ({"methods": {"a b": {}, "A (b)": {"steps": 1}}}, (), "share the folder"),
    ({"methods": {"A": {}, "B": {}}}, (), "equal configuration"),
    ({}, ("method=Mean",), "choose among SGD, Median"),
])
def test_what_is_refused(tmp_path, block, options, words):
    with pytest.raises(InvalidSpec) as raised:
        composed(spec(tmp_path, {"methods": METHODS} | block, *options), True)
    assert words in "\n".join(f"{each.message} {each.remedy}" for each in raised.value.problems)


def test_a_parameter_of_job_conf_that_a_method_resets_is_reported(tmp_path):
    def warnings(method):
        lines = []
        composed(spec(tmp_path, {"methods": {"A": {}, "B": method}}), True, lines.append)
        return [line for line in lines if "optimizer.lr" in line]

    with pytest.raises(InvalidSpec, match=r"optimizer\.lr is 0\.5, .* adam"):
        warnings({"optimizer": "adam"})
    assert not warnings({"optimizer": {"adam": {"lr": 0.01}}}) and not warnings({"optimizer.momentum": 0})


def test_a_method_selects_a_file_of_the_defaults_list_and_a_child_spec_adds_a_method(tmp_path):
    (tmp_path / "optimizer").mkdir()
    for name, rate in (("slow", 0.01), ("fast", 0.7)):
        (tmp_path / "optimizer" / f"{name}.yml").write_text(f"# @package job_conf.optimizer\nsgd: {{lr: {rate}}}\n")
    conf = {key: value for key, value in CONF.items() if key != "optimizer"}
    base = {"defaults": [{"optimizer": "slow"}], "job_name": "s", "mode": "simulate", "job_conf": conf}
    (tmp_path / "base.yml").write_text(yaml.safe_dump(base | {"study": {"methods": {"A": {}, "B": {"optimizer": "fast"}}}}))
    (tmp_path / "more.yml").write_text("defaults: [base]\nstudy: {methods: {C (ours): {aggregator: median}}}\n")
    assert jobs(load(tmp_path / "more.yml")) == [("A", "average", 0.01), ("B", "average", 0.7), ("C (ours)", "median", 0.01)]


PROXIMAL = {"FedAvg": {}, "Scaffold": {"algorithm": "scaffold"}, "FedProx": {"algorithm": "fedprox"}}
MU = "algorithm.proximal_mu"


def federated(tmp_path, block, *options):
    conf = {"algorithm": "fedavg", "num_workers": 4, "dataset": "iris", "model": "softmax", "rounds": 1}
    path = tmp_path / "s.yml"
    path.write_text(yaml.safe_dump({"job_name": "s", "mode": "simulate", "study": block, "job_conf": conf}, sort_keys=False))
    study = load(path, options, simulate=True)
    return [(one.cell.labels["method"], config["conf"]["algorithm"].get("proximal_mu")) for one, config in composed(study, True)]


@pytest.mark.parametrize(("block", "options", "values"), [
    ({"grid": {MU: [0.1, 0.3]}}, [], [0.1, 0.3]),
    ({"grid": {MU: [0.1, 0.3]}, "tune": {"over": MU, "by": "top_1"}}, [], [0.1, 0.3]),
    ({"grid": {MU: [0.1, 0.3]}, "exclude": [{MU: 0.1}]}, [], [0.3]),
    ({"grid": {MU: [0.1, 0.3]}}, [f"{MU}=0.7"], [0.7]),
    ({}, [f"{MU}=0.7"], [0.7]),
])
def test_a_parameter_applies_to_the_methods_that_have_it(tmp_path, block, options, values):
    found = federated(tmp_path, {"methods": PROXIMAL, **block}, *options)
    assert found == [("FedAvg", None), ("Scaffold", None), *(("FedProx", value) for value in values)]


def test_a_baseline_can_be_selected_without_the_method_that_has_a_parameter(tmp_path):
    assert federated(tmp_path, {"methods": PROXIMAL, "grid": {MU: [0.1, 0.3]}}, "method=FedAvg") == [("FedAvg", None)]


def test_a_parameter_that_no_method_has_is_refused(tmp_path):
    with pytest.raises(InvalidSpec, match="proximal_nu"):
        federated(tmp_path, {"methods": PROXIMAL, "grid": {"algorithm.proximal_nu": [0.1, 0.3]}})
