"""`recipe` sets the keys of a published method, and leaves the conditions to the spec."""

import importlib
import inspect

import pytest
import yaml

from kuiper import recipes, registry
from kuiper.cluster.prepare.code import pack
from kuiper.cluster.prepare.compose import composed
from kuiper.config.compose import problems
from kuiper.config.load import load
from kuiper.config.unused import unused_values
from kuiper.spec.problems import InvalidSpec
from tests.support.jobs import ROOT

NAMES = list(registry.table("recipe"))
CONF = {"algorithm": {"fedavg": {"clients_per_round": 3, "local_epochs": 2, "weighting": "uniform"}}, "num_workers": 20, "rounds": 2,
        "dataset": "digits", "model": "mlp", "client_holdout": 0.25, "validation": 0.1}
MINE = {"local_update": {"_target_": "mine.update"}}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.py").write_text("def update(model, batches, optimizer, mu=0.5): ...\n")


def spec(conf, overrides=(), **keys):
    return load({"job_name": "job", "mode": "simulate", "job_conf": CONF | conf, **keys}, overrides)


def confs(conf, overrides=(), **keys):
    """Return the resolved job_conf of each job that `check` accepts without a warning."""
    whole, lines = spec(conf, overrides, **keys), []
    jobs = composed(whole, True, lines.append)
    assert not [line for line in lines if str(line).startswith("warning")] and not unused_values(whole, jobs)
    return [config["conf"] for _, config in jobs]


@pytest.mark.parametrize("conf, overrides", [({"recipe": {"moon": {"mu": 5}}}, []), ({"recipe": "moon", "recipe.mu": 5}, []),
                                             ({"recipe": "moon"}, ["recipe.moon.mu=5"]), ({}, ["recipe=moon", "recipe.mu=5"])])
def test_a_parameter_reaches_the_function(conf, overrides):
    [found] = confs(conf, overrides)
    assert registry.target_parameters(found["local_update"]) == {"mu": 5, "temperature": 0.5}


@pytest.mark.parametrize("name", NAMES)
def test_a_recipe_keeps_the_cohort_the_local_work_and_the_task(name):
    fedavg, found = confs({}, study={"methods": {"FedAvg": {}, "Other": {"recipe": name}}})
    assert (found["algorithm"]["clients_per_round"], found["algorithm"]["local_epochs"]) == (3, 2)
    assert found["algorithm"].get("weighting", "uniform") == "uniform"
    assert all(found[key] == fedavg[key] for key in ("task", "model", "dataset", "partition", "optimizer", "batch_size"))


@pytest.mark.parametrize("algorithm, workers, cohort", [("fedavg", 20, 10), ("fedavg", 4, 4), ("local_only", 20, 20)])
def test_a_recipe_without_shared_weights_has_the_default_cohort_of_the_specs_algorithm(algorithm, workers, cohort):
    [found] = confs({"recipe": "fedproto", "algorithm": algorithm, "num_workers": workers})
    assert (found["algorithm"]["_name_"], found["algorithm"]["clients_per_round"]) == ("local_only", cohort)


METHODS = {"FedAvg": {}, "Mine": MINE, "MOON": {"recipe": "moon"}, "FedLC": {"recipe": "fedlc"}, "FedNTD": {"recipe": "fedntd"}}


@pytest.mark.quick
def test_a_searched_key_applies_to_the_methods_that_have_it():
    space = {"recipe.mu": [7], "local_update.mu": [8], "recipe.fedntd.tau": [9], "optimizer.lr": [0.1, 0.2]}
    found = confs({}, allow=["mine"], study={"methods": METHODS, "search": {"space": space, "trials": 2}})
    functions = [each["local_update"] or each["train_step"] or {} for each in found[::2]]
    assert list(map(registry.target_parameters, functions)) == [{}, {"mu": 8}, {"mu": 7, "temperature": 0.5}, {"tau": 1}, {"beta": 1, "tau": 9}]


@pytest.mark.parametrize("conf, overrides, grid", [({}, ["recipe.moon.mu=5"], {}), ({}, [], {"recipe.moon.mu": [5]})])
def test_a_parameter_of_one_method_gives_no_other_method_its_recipe(conf, overrides, grid):
    methods = {"FedProx": {"algorithm": "fedprox"}, "Plain": {}, "MOON": {"recipe": "moon"}}
    jobs = composed(spec(conf, overrides, study={"methods": methods, "grid": grid}), True)
    assert [(config["conf"]["local_update"] or {}).get("mu") for _, config in jobs] == [None, None, 5]


@pytest.mark.parametrize("grid", [{}, {"recipe.mu": [5]}])
def test_a_parameter_in_job_conf_is_refused_for_a_method_without_a_recipe(grid):
    study = {"methods": {"FedProx": {"algorithm": "fedprox"}, "MOON": {"recipe": "moon"}}, "grid": grid}
    with pytest.raises(InvalidSpec, match="has no recipe .in method=FedProx"):
        composed(spec({"recipe.moon.mu": 2}, study=study), True)


@pytest.mark.parametrize("conf, key, words", [
    ({"recipe": "mon"}, "recipe", "'moon'"),
    ({"recipe": ["moon", "fedlc"]}, "recipe", "must be a choice"),
    ({"recipe": {"moon": {"mu": -1}}}, "recipe.mu", "at least 0"),
    ({"recipe": "moon", "recipe.tau": 1}, "recipe.tau", "mu, temperature"),
    ({"recipe.moon.mu": 1}, "recipe.moon.mu", "no recipe"),
    ({"recipe": "moon", "algorithm": "fedprox"}, "algorithm", "init --from moon"),
    ({"recipe": "moon", "algorithm": "d_psgd"}, "algorithm", "builds on fedavg"),
    ({"recipe": "moon", **MINE}, "local_update", "local_update: null"),
    ({"recipe": "moon", "local_update.mu": 2}, "local_update.mu", "recipe.NAME"),
    ({"recipe": "fedrep", "algorithm": {"fedper": {"private_layers": 2}}}, "algorithm.private_layers", "needs 1"),
    ({"recipe": "moon", "loss": "mse"}, "loss", "cross entropy"),
    ({"recipe": "moon", "predictions": 1}, "predictions", "logits"),
    ({"recipe": "moon", "dataset": "synthetic_regression"}, "task", "regression"),
])
def test_what_a_recipe_would_ignore_is_refused(conf, key, words):
    [problem] = problems(spec(conf, allow=["mine"]), True)
    assert problem.key == f"job_conf.{key}" and words in problem.message + problem.remedy


def test_a_method_can_leave_out_the_specs_function_and_share_its_loss():
    methods = {"Mine": {}, "FedLC": {"recipe": "fedlc", "local_update": None}, "MOON": {"recipe": "moon", "local_update": None}}
    found = confs(MINE | {"loss": "cross_entropy"}, allow=["mine"], study={"methods": methods})
    assert [(each["local_update"] or each["train_step"])["_target_"] for each in found] == ["mine.update", "kuiper.recipes.fedlc.step", "kuiper.recipes.moon.update"]


@pytest.mark.parametrize("name", NAMES)
def test_the_example_names_the_same_functions_and_its_file_has_the_same_defaults(name):
    [found] = confs({"recipe": name})
    example, declared = yaml.safe_load((ROOT / "examples" / name / f"{name}.yml").read_text())["job_conf"], registry.table("recipe")[name]
    assert registry.split(example["algorithm"])[0] == found["algorithm"]["_name_"]
    for key in declared["_sets_"].keys() - {"algorithm"}:
        assert found[key]["_target_"] == f"kuiper.recipes.{example[key]['_target_']}"
        function = getattr(importlib.import_module(f"kuiper.recipes.{name}"), found[key]["_target_"].rpartition(".")[2])
        assert all(each.default == found[key][each.name] for each in inspect.signature(function).parameters.values() if each.default is not each.empty)


def test_a_snapshot_has_the_file_of_each_recipe():
    contents = pack().contents
    assert len(recipes.FOLDERS) == 14
    assert all(contents[f"kuiper/recipes/{name}/{name}.py"] == (ROOT / "examples" / name / f"{name}.py").read_bytes() for name in NAMES)
