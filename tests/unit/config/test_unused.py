"""`check` reports the written values that no job uses."""

import json
import re
import shlex
from pathlib import Path

import pytest
from typer.testing import CliRunner

import kuiper
from kuiper import registry
from kuiper.cli.app import app
from kuiper.cluster.prepare.compose import composed
from kuiper.config.load import load

FOUR = "algorithm: {fedavg: {clients_per_round: 4}}"
FAST = "optimizer: {sgd: {lr: 0.5}}"
OPTIMIZERS = "optimizer: [sgd, adam]"
BOTH = "algorithm: {fedavg: {local_steps: 5, local_epochs: 1}}"
METHODS = "algorithm: [fedavg, fedprox]"
COHORT = "algorithm.clients_per_round"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(setting, grid="", name="conf.yml"):
    """Write a spec that has the setting in line 2."""
    lines = [setting, "num_workers: 20", "dataset: digits", "model: mlp", "rounds: 2"]
    lines += [] if setting.startswith("algorithm:") else ["algorithm: fedavg"]
    study = f"study: {{grid: {{{grid}}}}}\n" if grid else ""
    Path(name).write_text("job_conf:\n" + "".join(f"  {line}\n" for line in lines) + f"job_name: j\nmode: simulate\n{study}")


def check(arguments=""):
    return json.loads(CliRunner().invoke(app, ["check", "conf.yml", "--json", *shlex.split(arguments)]).stdout)


@pytest.mark.parametrize("setting, grid, arguments, start, remedy", [
    ("optimizer.momentum: 0.5", "optimizer: [adam, adamw]", "", "conf.yml:2: optimizer.momentum", "remove it"),
    (BOTH, "", "", "conf.yml:2: algorithm.local_steps is 5", "-o algorithm.local_epochs=null"),
    (FOUR, "", "-o algorithm.local_epoch=null", "-o algorithm.local_epoch=null", "did you mean 'local_epochs'?"),
])
def test_an_unused_value_is_reported(setting, grid, arguments, start, remedy):
    write(setting, grid)
    result = check(arguments)
    [note] = result["notes"]
    assert result["ok"] and note.startswith(f"warning: {start}") and remedy in note


RATES = "optimizer: [{sgd: {lr: 0.2}}, {adam: {lr: 0.002}}]"


@pytest.mark.parametrize("grid, arguments, key", [
    ("optimizer.lr: [1, 2]", "-o optimizer.sgd.lr=3", "optimizer.lr"),
    ("optimizer.sgd.lr: [1, 2]", "optimizer.lr=3", "optimizer.lr"),
    ("optimizer.lr: [1, 2]", "optimizer={adam:{lr:3}}", "optimizer.lr"),
    (RATES, "-o optimizer.lr=3", "optimizer.lr"),
    ("algorithm.local_steps: [1, 2]", "algorithm.local_epochs=3", "algorithm.local_epochs"),
])
def test_an_override_that_the_grid_would_replace_is_refused(grid, arguments, key):
    write(FOUR, grid)
    [problem] = check(arguments)["problems"]
    assert (problem["key"], arguments in problem["where"]) == (key, True) and "conf.yml:9" in problem["message"]


def jobs(*arguments):
    """Return the optimizer and the learning rate of each job, by its name."""
    spec = load(Path("conf.yml"), arguments=arguments, multirun=True)
    optimizers = {one.cell.name: config["conf"]["optimizer"] for one, config in composed(spec, True)}
    return {name: (optimizer["_name_"], optimizer["lr"]) for name, optimizer in optimizers.items()}


@pytest.mark.parametrize("grid, arguments, expected", [
    (RATES, [], {"optimizer=sgd.0.2": ("sgd", 0.2), "optimizer=adam.0.002": ("adam", 0.002)}),
    (RATES, ["optimizer.lr=3"], {"optimizer=sgd": ("sgd", 3), "optimizer=adam": ("adam", 3)}),
    (f"{RATES}, optimizer.lr: [3]", [], {"optimizer=sgd,lr=3": ("sgd", 3), "optimizer=adam,lr=3": ("adam", 3)}),
    ("optimizer: [{sgd: {lr: 0.2, momentum: 0.5}}]", ["optimizer.lr=3,4"],
     {"optimizer=sgd.0.5,lr=3": ("sgd", 3), "optimizer=sgd.0.5,lr=4": ("sgd", 4)}),
    ("optimizer.lr: [1, 2]", ["study.grid.optimizer.lr=[3,4]"], {"lr=3": ("sgd", 3), "lr=4": ("sgd", 4)}),
    ("optimizer.lr: [1, 2]", ["job_conf={batch_size:4}"], {"lr=1": ("sgd", 1), "lr=2": ("sgd", 2)}),
    ("optimizer.lr: [1, 2]", ["optimizer=adam"], {"lr=1": ("adam", 1), "lr=2": ("adam", 2)}),
    ("optimizer.lr: [1, 2]", ["optimizer=sgd", "labels.optimizer.lr=Rate"], {"lr=1": ("sgd", 1), "lr=2": ("sgd", 2)}),
])
def test_the_name_of_a_job_has_the_values_that_it_runs_with(grid, arguments, expected):
    write(FAST, grid)
    assert jobs(*arguments) == expected
    assert check(shlex.join(["-m", *arguments]))["notes"] == []


@pytest.mark.parametrize("setting, grid, key, remedy", [
    (FAST, OPTIMIZERS, "optimizer.lr", "`lr: 0.5`"),
    ("server_optimizer: {fedadam: {lr: 0.03}}", "server_optimizer: [average, fedadam]", "server_optimizer.lr", "average, 1.0"),
    ("pre_aggregator: [{bucketing: {s: 3}}]", "pre_aggregator: [bucketing, nnm]", "pre_aggregator.s", "`s: 3`"),
])
def test_a_study_that_would_run_a_default_in_place_of_a_written_value_is_refused(setting, grid, key, remedy):
    write(setting, grid)
    [problem] = check()["problems"]
    assert (problem["where"], problem["key"]) == ("conf.yml:2", key) and remedy in problem["remedy"]


@pytest.mark.parametrize("setting, grid, arguments", [
    (FAST, "optimizer: [adam, adamw]", ""), (FAST, "", "-o optimizer=adam"), (FAST, "", "-m optimizer=adam,adamw"), ("optimizer: sgd", OPTIMIZERS, "-o optimizer.lr=0.5"),
])
def test_the_remedy_can_be_pasted(setting, grid, arguments):
    write(setting, grid)
    [problem] = check(arguments)["problems"]
    if own := re.search("write `(.*)` in that choice", problem["remedy"]):
        write(setting, re.sub(r"adamw?", rf"{{\g<0>: {{{own[1]}}}}}", grid))
    else:
        arguments += problem["remedy"].partition(";")[0].rpartition(", add")[2].removeprefix(" the trailing argument")
    result = check(arguments)
    assert not result["notes"] and result["config"]["conf"]["optimizer"]["lr"] == 0.5


@pytest.mark.quick
@pytest.mark.parametrize("setting, grid, arguments, key, values", [
    (FOUR, "", "-o algorithm.clients_per_round=5", COHORT, [5]),
    (FOUR, "", "~algorithm.clients_per_round", COHORT, [10]),
    (FOUR, "", "algorithm.clients_per_round=null", COHORT, [10]),
    (FOUR, "algorithm.clients_per_round: [2, 3]", "", COHORT, [2, 3]),
    (FOUR, "", "algorithm=fedbuff", COHORT, [None]),
    (FOUR, "", "-o 'algorithm={fedprox: {}}'", COHORT, [4]),
    (FOUR, METHODS, "", COHORT, [4, 4]),
    (FOUR, "algorithm: [fedavg, fedbuff]", "", COHORT, [4, None]),
    ("algorithm.clients_per_round: 10", METHODS, "", COHORT, [10, 10]),
    (BOTH, "algorithm.local_epochs: [1, null]", "", "algorithm.local_epochs", [1, None]),
    ("algorithm.local_epochs: 1", "algorithm.local_steps: [1, 5]", "", "algorithm.local_epochs", [None, None]),
    ("partition: {dirichlet: {alpha: 0.05}}", "partition: [iid, dirichlet]", "", "partition.alpha", [None, 0.05]),
    ("server_optimizer: {fedadam: {lr: 0.03}}", "", "-m server_optimizer=fedyogi,fedadam", "server_optimizer.lr", [0.03, 0.03]),
    ("partition.alpha: 0.05", "partition: [iid, dirichlet]", "", "partition.alpha", [None, 0.05]),
    ("optimizer.lr: 0.5", OPTIMIZERS, "", "optimizer.lr", [0.5, 0.5]),
    ("algorithm.local_steps: 5", "", "-o algorithm.local_epochs=2", "algorithm.local_epochs", [2]),
    ("optimizer.momentum: 0.5", "", "optimizer=adam optimizer.momentum=null", "optimizer.momentum", [None]),
])
def test_a_deliberate_or_harmless_change_draws_no_warning(setting, grid, arguments, key, values):
    write(setting, grid)
    result = check(arguments)
    assert result["ok"] and not result["notes"]
    words, (group, parameter) = shlex.split(arguments), key.split(".")
    spec = load("conf.yml", arguments=[word for word in words if word not in ("-o", "-m")], multirun="-m" in words)
    assert [config["conf"][group].get(parameter) for _, config in composed(spec)] == values


@pytest.mark.parametrize("choice", ["{sgd: {weight_decay: 0.1}}", "adam"])
def test_a_method_gets_the_parameters_of_a_job_conf_that_names_no_choice(choice):
    write("optimizer.lr: 0.5")
    Path("conf.yml").write_text(Path("conf.yml").read_text() + f"study: {{methods: {{A: {{}}, B: {{optimizer: {choice}}}}}}}")
    assert not check()["notes"]
    assert [job["conf"]["optimizer"]["lr"] for job in kuiper.check("conf.yml")] == [0.5, 0.5]


def test_inherited_values():
    write(f"algorithm: {{fedavg: {{local_steps: 5}}}}\n  {FAST}", name="base.yml")
    Path("conf.yml").write_text("defaults: [base]\njob_conf: {algorithm.local_epochs: 1}")
    assert not check()["notes"]
    Path("conf.yml").write_text("defaults: [base]\nstudy: {grid: {optimizer: [adam, adamw]}}")
    [problem] = check()["problems"]
    assert (problem["where"], problem["key"]) == ("base.yml:3", "optimizer.lr")


@pytest.mark.parametrize("setting, grid", [
    ("optimizer: {sgd: {lr: 0.5}}", "optimizer: [{sgd: {lr: 1}}, {adam: {lr: 0.001}}]"),
    ("algorithm: {fedavg: {local_steps: 5}}", METHODS + ", algorithm.local_epochs: [1, 2]"),
    ("algorithm: {fedavg: {local_steps: 5}}", "algorithm: [{fedavg: {local_epochs: 1}}, {fedprox: {local_epochs: 1}}]"),
    ("partition: {dirichlet: {alpha: 3}}", "partition: [iid, shards]"),
])
def test_a_grid_may_replace_an_inherited_value_on_purpose(setting, grid):
    write(setting, name="base.yml")
    Path("conf.yml").write_text(f"defaults: [base]\nstudy: {{grid: {{{grid}}}}}")
    result = check()
    assert result["ok"] and not result["notes"]


def test_a_file_that_is_merged_after_the_spec_counts_as_the_later_value():
    Path("short.yml").write_text("job_conf: {algorithm.local_steps: 3}")
    write("algorithm: {fedavg: {local_epochs: 1}}")
    Path("conf.yml").write_text(Path("conf.yml").read_text() + "defaults: [_self_, short]")
    [note] = check()["notes"]
    assert "short.yml:1: algorithm.local_steps is 3, but no job uses it" in note


def test_a_value_that_one_swept_file_drops_is_not_called_unused():
    write(FAST)
    Path("experiment").mkdir()
    Path("experiment/a.yml").write_text("job_conf: {batch_size: 8}")
    Path("experiment/b.yml").write_text("job_conf: {optimizer: adam}")
    [problem] = check("-m +experiment=a,b")["problems"]
    assert "is 0.5, but experiment/b.yml" in problem["message"]
    write(BOTH)
    Path("experiment/b.yml").write_text("job_conf: {algorithm.local_steps: 1, algorithm.local_epochs: null}")
    [note] = check("-m +experiment=a,b")["notes"]
    assert "is 5, but some jobs do not use it" in note


def test_an_override_that_the_file_excludes_is_refused():
    write("algorithm: {fedavg: {local_epochs: 1}}")
    [problem] = check("algorithm.local_steps=50")["problems"]
    assert "conf.yml:2" in problem["message"]
    algorithm = check("algorithm.local_steps=50" + problem["remedy"].rpartition("add")[2])["config"]["conf"]["algorithm"]
    assert (algorithm["local_steps"], algorithm["local_epochs"]) == (50, None)


@pytest.mark.parametrize("grid, count", [("algorithm.local_epochs: [null, 1]", 0), ("seed: [1, 2]", 1)])
def test_a_submit_counts_the_jobs_that_it_reuses(grid, count):
    write(BOTH, grid)
    spec, lines = load("conf.yml"), []
    composed(spec.without([spec.study.cells[0].name]), True, lines.append)
    assert len(lines) == count


def test_every_algorithm_with_steps_and_epochs_declares_which_applies():
    for name, conf in registry.table("algorithm").items():
        if {"local_steps", "local_epochs"} <= conf.keys():
            assert conf["_only_with_"]["local_steps"] == {"local_epochs": None}, name


@pytest.mark.parametrize("setting", [FAST, "optimizer.lr: 0.5\n  optimizer: sgd"])
@pytest.mark.parametrize("choice", ["adam", "{adam: {beta1: 0.8}}"])
def test_an_inheriting_spec_that_names_another_choice_is_asked_like_an_override(setting, choice):
    write(setting, name="base.yml")
    Path("conf.yml").write_text(f"defaults: [base]\njob_conf:\n  optimizer: {choice}\n")
    [problem] = check()["problems"]
    assert (problem["where"], problem["key"]) == ("base.yml:2", "optimizer.lr") and "conf.yml:3" in problem["message"]
    Path("conf.yml").write_text(Path("conf.yml").read_text() + "  optimizer.lr: 0.5")
    result = check()
    assert not result["notes"] and result["config"]["conf"]["optimizer"]["lr"] == 0.5


def test_a_file_may_replace_an_inherited_choice_that_has_other_parameters():
    write("optimizer: {sgd: {momentum: 0.5}}", name="base.yml")
    Path("adam.yml").write_text("job_conf: {optimizer: adam}")
    Path("conf.yml").write_text("defaults: [base, adam]")
    assert not check()["notes"]


@pytest.mark.parametrize("route", ["check", "plan", "python"])
def test_a_warning_of_a_later_job_appears_once_on_every_route(route, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    write("threads: 1", "batch_size: [8, 500], seed: [1, 2]")
    if route == "python":
        kuiper.check("conf.yml")
    output = capsys.readouterr().err if route == "python" else CliRunner().invoke(app, [route, "conf.yml"]).stderr
    assert output.count("warning: batch_size is 500") == 1
