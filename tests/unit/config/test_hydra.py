"""Defaults lists, Hydra's override syntax, sweeps, and use inside a Hydra application."""

import json
import os
from pathlib import Path

import hydra
import pytest
from hydra.core.config_store import ConfigStore
from omegaconf import OmegaConf
from typer.testing import CliRunner

from kuiper.cli.app import app
from kuiper.config import tree
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec

BASE = """job_name: j
mode: simulate
job_conf:
  algorithm: parameter_server
  model: mlp
  dataset: digits
  num_workers: 10
  steps: 5
"""
ADAM = "optimizer: {adam: {lr: 0.5, weight_decay: 0.25}}"
INLINE = "optimizer: {_target_: torch.optim.SGD, lr: 0.5, momentum: 0.9}"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    write("base.yml", BASE)


def write(name, text):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)
    return name


def spec(settings, name="conf.yml"):
    return write(name, BASE + "".join(f"  {line}\n" for line in settings.split("; ")))


def conf(path, *arguments, **options):
    return compose(load(path, arguments=arguments, **options))["conf"]


def problems(path, *arguments, **options):
    with pytest.raises(InvalidSpec) as caught:
        for job in load(path, arguments=arguments, **options).each():
            compose(job)
    return caught.value.problems


@pytest.mark.parametrize("defaults, arguments", [
    ("[base, a, _self_]", []), ("[_self_, base, a]", []), ("[base, a, _self_, {size: big}]", []),
    ("[base, {size: big}, _self_]", ["size=small"]), ("[base, _self_]", ["+size=big"]),
    ("[base, {size: big}, _self_]", ["~size"]), ("[base, b, _self_, {override size: small}]", []),
    ("[base, {optional size: absent}, part@job_conf, _self_]", []),
    ("[base, a, _self_]", ["~job_conf.seed", "+job_conf.f=1", "++job_conf.steps=9", "job_conf={batch_size:3}"]),
])
def test_a_spec_is_what_hydra_composes_from_the_same_files(defaults, arguments, tmp_path):
    os.rename("base.yml", "base.yaml")
    write("a.yaml", "job_conf: {seed: 2, batch_size: 2}\nlimits: {grace: 3}")
    write("b.yaml", "defaults: [a, {size: big}]")
    write("part.yaml", "batch_size: 7")
    write("size/big.yaml", "# @package _global_\njob_conf: {num_workers: 99, seed: 4}")
    write("size/small.yaml", "# @package job_conf\nnum_workers: 3")
    write("conf.yaml", f"defaults: {defaults}\njob_conf: {{seed: 3}}\nlimits: {{duration: 60}}")
    with hydra.initialize_config_dir(str(tmp_path), version_base="1.3"):
        expected = OmegaConf.to_container(hydra.compose("conf", arguments))
    assert load("conf.yaml", arguments=arguments).document.data == expected


@pytest.mark.parametrize("parent, child, flat", [
    (ADAM, "optimizer: {lr: 2}", ADAM.replace("0.5", "2")),
    (ADAM, "optimizer: {adam: {lr: 2}}", ADAM.replace("0.5", "2")),
    (ADAM, "optimizer.lr: 2", ADAM.replace("0.5", "2")),
    (ADAM, "optimizer.adam.lr: 2", ADAM.replace("0.5", "2")),
    (ADAM, "optimizer: adam", ADAM),
    (ADAM, "optimizer: {sgd: {lr: 2}}", "optimizer: {lr: 2, weight_decay: 0.25}"),
    (ADAM, INLINE, INLINE),
    ("optimizer: adam; optimizer.lr: 2", "optimizer: sgd", ""),
    ("optimizer: adam; optimizer.adam.lr: 2", "optimizer: {lr: 3}", "optimizer: {adam: {lr: 3}}"),
    ("optimizer.adam.lr: 2", "optimizer.lr: 3", "optimizer: {adam: {lr: 3}}"),
    ("optimizer.adam.lr: 2", "optimizer: sgd", ""),
    ("optimizer: {lr: 2}", "optimizer: adam", "optimizer: {adam: {lr: 2}}"),
    ("optimizer: {lr: 2}", "optimizer.lr: 3", "optimizer.lr: 3"),
    (INLINE, "optimizer: {lr: 2}", INLINE.replace("0.5", "2")),
    (INLINE, "optimizer: {_target_: torch.optim.Adam}", "optimizer: {_target_: torch.optim.Adam}"),
    ("aggregator: {ctma: {base: {krum: {}}}}", "aggregator: {base: {rfa: {}}}", "aggregator: {ctma: {base: rfa}}"),
    ("aggregator: median", "aggregator: null", ""),
    ("pre_aggregator: [nnm]", "pre_aggregator: [arc]", "pre_aggregator: [arc]"),
    ("seed: ${steps}", "steps: 5", "seed: 5"),
])
def test_inherited_choices_equal_a_flat_spec_and_the_stored_spec_stands_alone(parent, child, flat):
    spec(parent, "parent.yml")
    write("conf.yml", f"defaults: [parent]\njob_conf:\n  {child}")
    stored = write("run/spec.yml", load("conf.yml").document.with_options())
    assert conf("conf.yml") == conf(spec(flat, "flat.yml")) == conf(stored)


def test_a_defaults_list_chooses_groups_and_leaves_shell_text_alone():
    write("hosts/lab.yml", "exp_path: /x/${USER}\nsetup_commands: ['echo ${A:+:$A} ${#B[@]}', '???']")
    write("sub/conf.yml", "defaults: [../base, ../hosts/lab.yml, optimizer: adam]\njob_conf: {optimizer: {lr: 2}}")
    loaded = load("sub/conf.yml")
    assert (loaded.exp_path, loaded.setup_commands) == ("/x/${USER}", ["echo ${A:+:$A} ${#B[@]}", "???"])
    assert conf("sub/conf.yml") == conf(spec("optimizer: {adam: {lr: 2}}"))


def test_all_problems_name_the_file_and_line_of_their_value():
    spec("seed: x; optimizer:;   sgd:;     lr: -1; batch_size: 0", "parent.yml")
    write("conf.yml", "defaults: [parent]\nlimit: 3\njob_conf:\n  batch_size: 1\n  optimizer: {momentum: x}")
    assert {one.key: one.location for one in problems("conf.yml", "threads=0")} == {
        "job_conf.seed": "parent.yml:9", "job_conf.optimizer.lr": "parent.yml:12", "limit": "conf.yml:2",
        "job_conf.optimizer.momentum": "conf.yml:5", "job_conf.threads": "argument `threads=0`",
    }


@pytest.mark.parametrize("defaults, location, text", [
    ("\n- base\n- bsae", "conf.yml:3", "did you mean 'base'"), ("[parent]", "parent.yml:2", "'absent'"),
    ("[aggregator: medain]", "conf.yml:1", "did you mean 'median'"), ("base", "conf.yml:1", "must be a list"),
    ("[conf]", "conf.yml:1", "includes itself"), ("[3]", "conf.yml:1", "does not compose"),
    ("[_self_, _self_]", "conf.yml:1", "_self_"), ("['${x']", "conf.yml:1", "does not compose"),
    ("[list]", "list.yml:1", "mapping"), ("[{model: {mlp: {}}}]", "conf.yml:1", "does not compose"),
    ("[{aggregator: [median, krum]}]", "conf.yml:1", "several choices"),
])
def test_a_wrong_defaults_list(defaults, location, text):
    write("parent.yml", "\ndefaults: [absent]")
    write("list.yml", "[1]")
    [problem] = problems(write("conf.yml", f"defaults: {defaults}"))
    assert problem.location == location and text in str(problem)


@pytest.mark.parametrize("override, flat", [
    ("+seed=3", f"{ADAM}; seed: 3"), ("++optimizer.lr=2", ADAM.replace("0.5", "2")), ("~optimizer", ""),
    ("~optimizer=adam", ""), ("~optimizer.weight_decay=0.25", "optimizer: {adam: {lr: 0.5}}"), ("optimizer=sgd", "optimizer.weight_decay: 0.25"),
    ("+optimizer={lr: 2}", ADAM.replace("0.5", "2")), ("+optimizer={adam: {lr: 2}}", ADAM.replace("0.5", "2")),
    ("seed=${steps}", f"{ADAM}; seed: 5"), ("model.hidden=[3,4]", f"{ADAM}; model.hidden: [3, 4]"),
])
def test_an_override_as_argument_or_option(override, flat):
    assert conf(spec(ADAM), override) == conf("conf.yml", overrides=[override]) == conf(spec(flat, "flat.yml"))
    assert override in load("conf.yml", arguments=[override]).document.with_options()


@pytest.mark.parametrize("argument, multirun, text", [
    ("+optimizer.lr=1", False, "already set at conf.yml:9"), ("~seed", False, "does not set it"),
    ("~steps=6", False, "is 5, not 6"), ("+sed=1", False, "did you mean 'seed'"), ("seed=1,2", False, "add -m"),
    ("seed=[1", False, "syntax"), ("seed=range(1,3,0)", True, "syntax"), ("seed=interval(0,1)", True, "continuous"),
    ("seed=shuffle(range(1000000000000))", True, "10,000"), ("job_name=a,b", True, "cannot be swept"),
    ("steps=1,0", True, "job_conf.steps"), ("seed=range(0)", True, "list of values"), ("model@x=mlp", False, "no key"),
])
def test_a_wrong_argument(argument, multirun, text):
    [problem] = problems(spec(ADAM), argument, multirun=multirun)
    assert argument in problem.location and text in str(problem)


@pytest.mark.parametrize("rate", ["optimizer.lr=2", "optimizer={lr:2}"])
def test_a_multirun_is_a_study(rate):
    arguments = ["seed=range(1,4,2)", "optimizer='sgd',adam", rate, "aggregator=glob(*krum)"]
    jobs = [compose(job)["conf"] for job in load(spec("seed: [7, 8]"), arguments=arguments, multirun=True).each()]
    assert [(job["optimizer"]["_name_"], job["optimizer"]["lr"], job["aggregator"]["_name_"], job["seed"]) for job in jobs] == [
        (optimizer, 2, rule, seed) for optimizer in ("sgd", "adam") for rule in ("krum", "multi_krum") for seed in (1, 3)
    ]


@pytest.mark.parametrize("setting, name", [("optimizer: {lr: 9}", "sgd"), ("optimizer.adam.lr: 9", "adam")])
def test_a_sweep_of_the_only_parameter_keeps_the_choice(setting, name):
    jobs = load(spec(setting), arguments=["optimizer.lr=1,2"], multirun=True).each()
    optimizers = [compose(job)["conf"]["optimizer"] for job in jobs]
    assert [(one["_name_"], one["lr"]) for one in optimizers] == [(name, 1), (name, 2)]


@pytest.mark.parametrize("command", ["check", "plan", "submit", "doctor", "trust"])
def test_every_command_with_overrides_takes_arguments(command):
    result = CliRunner().invoke(app, [command, "base.yml", "-m", "seed=1,2", "~f", "--json"])
    shown = json.loads(result.stdout)["problems"] if command == "check" else map(vars, result.exception.problems)
    assert [problem["key"] for problem in shown] == ["job_conf.f"]


def test_the_cache_follows_the_content_of_inherited_group_files():
    write("groups/optimizer/mine.yaml", "defaults: [parent, _self_]")
    for value in (1, 2):
        os.utime(write("groups/optimizer/parent.yaml", f"defaults: [sgd, _self_]\nlr: {value}.0"), (0, 0))
        os.utime(write("groups/pre_aggregator/mine.yaml", f"defaults: [bucketing, _self_]\ns: {value}"), (0, 0))
        assert conf("base.yml", "optimizer=mine", "optimizer.lr=9")["optimizer"]["lr"] == 9
        found = conf("base.yml", "optimizer=mine", "pre_aggregator=mine")
        assert found["optimizer"]["lr"] == found["pre_aggregator"][0]["s"] == value
    os.remove("groups/optimizer/parent.yaml")
    assert "does not compose" in problems("base.yml", "optimizer=mine")[0].message


def test_inside_a_hydra_application(tmp_path, monkeypatch):
    write("groups/optimizer/mine.yaml", "defaults: [sgd, _self_]\nmomentum: 0.5")
    write("app/main.yaml", "rate: 2\njob:\n  optimizer: mine\n  optimizer.lr: ${rate}\n  seed: \\${steps}")
    expected = conf(spec("optimizer: {mine: {lr: 2}}; seed: 5"))
    store = ConfigStore.instance()
    monkeypatch.setattr(store, "repo", dict(store.repo))
    store.store("config", {"theirs": 1})
    tree._composition.cache_clear()
    with hydra.initialize_config_dir(str(tmp_path / "app"), version_base="1.3"):
        assert conf({"defaults": ["base"], "job_conf": hydra.compose("main").job}) == expected
        assert problems(hydra.compose("main", ["~rate"]))[0].key == "job.optimizer.lr"


def write_optimizer_files(defaults="[base, {optimizer: heavy}, _self_]", rest=""):
    write("optimizer/heavy.yaml", "{_target_: torch.optim.SGD, lr: 0.5, momentum: 0.9}")
    write("optimizer/light.yaml", "{_target_: torch.optim.SGD, lr: 0.25}")
    write("optimizer/adam.yaml", "adam: {lr: 0.0003}")
    write("optimizer/adamw.yaml", "lr: 0.0004")
    return write("conf.yaml", f"defaults: {defaults}\n{rest}")


@pytest.mark.parametrize("name", ["light", "adam"])
def test_an_override_selects_the_file_that_hydra_selects(name, tmp_path):
    os.rename("base.yml", "base.yaml")
    write_optimizer_files()
    with hydra.initialize_config_dir(str(tmp_path), version_base="1.3"):
        expected = OmegaConf.to_container(hydra.compose("conf", [f"optimizer={name}"]).optimizer)
    for how in ("arguments", "overrides"):
        assert load("conf.yaml", **{how: [f"optimizer={name}"]}).job_conf["optimizer"] == expected


@pytest.mark.parametrize("rest, arguments, expected", [
    ("", ["optimizer=adamw"], [("adamw", 0.0004)]),
    ("", ["optimizer.lr=2", "optimizer=adam"], [("adam", 2)]),
    ("", ["optimizer=adam", "optimizer=rmsprop"], [("rmsprop", 0.01)]),
    ("", ["optimizer=rmsprop", "optimizer=adam"], [("adam", 0.0003)]),
    ("job_conf: {optimizer: {lr: 3}}", ["optimizer=adam"], [("adam", 3)]),
    ("job_conf: {optimizer: rmsprop}", ["optimizer=adam"], [("adam", 0.0003)]),
    ("study: {grid: {optimizer: [sgd, rmsprop]}}", ["optimizer=adam"], [("adam", 0.0003)]),
    ("", ["optimizer=light,adam,rmsprop"], [("torch.optim.SGD", 0.25), ("adam", 0.0003), ("rmsprop", 0.01)]),
    ("", ["optimizer=light,adam", "optimizer.lr=2"], [("torch.optim.SGD", 2), ("adam", 2)]),
])
def test_a_selected_file_combines_with_other_settings(rest, arguments, expected):
    jobs = load(write_optimizer_files(rest=rest), arguments=arguments, multirun=True).each()
    optimizers = [compose(job)["conf"]["optimizer"] for job in jobs]
    assert [(one["_name_"], one["lr"]) for one in optimizers] == expected


@pytest.mark.parametrize("defaults, name", [
    ("[base, {optimizer: adamw}]", "adamw"), ("[base, optimizer/light, {optimizer: adamw}]", "torch.optim.SGD"),
])
def test_a_file_of_parameters_makes_the_choice_of_its_name(defaults, name):
    optimizer = conf(write_optimizer_files(defaults))["optimizer"]
    assert (optimizer["_name_"], optimizer["lr"]) == (name, 0.0004)


@pytest.mark.parametrize("rest", ["", "study: {grid: {optimizer: [sgd, rmsprop]}}"])
def test_a_plus_appends_the_file_of_a_choice(rest):
    [job] = load(write_optimizer_files("[base]", rest), arguments=["+optimizer=adam"]).each()
    assert compose(job)["conf"]["optimizer"]["lr"] == 0.0003


def test_a_file_that_sets_other_keys_can_be_selected_but_not_swept():
    write("optimizer/wide.yaml", "# @package job_conf\n{optimizer: adam, batch_size: 7}")
    assert conf(write_optimizer_files(), "optimizer=wide")["batch_size"] == 7
    [problem] = problems("conf.yaml", "optimizer=light,wide", multirun=True)
    assert "wide also changes other keys" in problem.message


def test_an_index_sets_one_item_of_a_parameter():
    path = spec("model.hidden: [3, 4]")
    assert conf(path, "model.hidden.1=9")["model"]["hidden"] == [3, 9]
    assert conf("base.yml", "model.hidden.0=9")["model"]["hidden"] == [9]
    assert "has no item 2" in problems(path, "model.hidden.2=9")[0].remedy
    rotation = "{_target_: torchvision.transforms.RandomRotation, degrees: 10}"
    found = conf("base.yml", f"dataset={{digits: {{augment: [{rotation}, random_flip]}}}}", "dataset.augment.0.degrees=30")
    assert found["dataset"]["augment"] == [{"_target_": "torchvision.transforms.RandomRotation", "degrees": 30}, "random_flip"]


LIGHT, ADAM_FILE = ("torch.optim.SGD", 0.25), ("adam", 0.0003)


@pytest.mark.parametrize("defaults, study, arguments, expected", [
    ("{optimizer: heavy}", "{grid: {optimizer: [light, adam]}}", [], [LIGHT, ADAM_FILE]),
    ("{optimizer: light}", "{grid: {optimizer: [light, adam, {sgd: {lr: 2}}]}}", [], [LIGHT, ADAM_FILE, ("sgd", 2)]),
    ("{optimizer: heavy}", "{grid: {optimizer: [light, adam, heavy]}, exclude: [{optimizer: heavy}]}", [], [LIGHT, ADAM_FILE]),
    ("{optimizer: heavy}", "{together: [{optimizer: [light, adam], seed: [1, 2]}]}", [], [LIGHT, ADAM_FILE]),
    ("{optimizer: heavy}", "{together: [{optimizer: [light, adam], seed: [1, 2]}]}", ["optimizer=adam"], [ADAM_FILE]),
    ("{optimizer: heavy}", "{}", ["optimizer=glob(*,exclude=[heavy,adamw])"], [ADAM_FILE, LIGHT]),
    ("{optimizer: heavy}", "{}", ["job_conf.optimizer=adam"], [ADAM_FILE]),
    ("_self_", "{}", ["+optimizer=light,adam"], [LIGHT, ADAM_FILE]),
])
def test_every_way_to_name_a_file_of_a_group_reads_it(defaults, study, arguments, expected):
    path = write_optimizer_files(f"[base, {defaults}]", f"study: {study}")
    jobs = load(path, arguments=arguments, multirun=True).each()
    assert [(one["_name_"], one["lr"]) for one in (compose(job)["conf"]["optimizer"] for job in jobs)] == expected
    assert "warning" not in checked(path, "-m", *arguments)


@pytest.mark.parametrize("study, arguments", [
    ("", ["optimizer=adam", "optimizer={weight_decay:0.125}"]),
    ("", ["optimizer={weight_decay:0.125}", "optimizer=adam"]),
    ("", ["optimizer=adam,light", "optimizer={weight_decay:0.125}"]),
    ("study: {grid: {optimizer: [adam, light]}}", ["optimizer={weight_decay:0.125}"]),
])
def test_a_mapping_of_parameters_is_merged_into_the_selected_file(study, arguments):
    job = next(iter(load(write_optimizer_files(rest=study), arguments=arguments, multirun=True).each()))
    optimizer = compose(job)["conf"]["optimizer"]
    assert (optimizer["_name_"], optimizer["lr"], optimizer["weight_decay"]) == (*ADAM_FILE, 0.125)


def checked(*arguments):
    result = CliRunner().invoke(app, ["check", *arguments])
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.parametrize("rest, arguments", [("", ["optimizer=adam"]), ("study: {grid: {optimizer: [sgd, adam]}}", [])])
def test_a_file_of_a_group_outside_the_defaults_list_is_reported(rest, arguments):
    assert "optimizer/adam.yaml is not read" in checked(write_optimizer_files("[base]", rest), *arguments)


def test_an_option_that_swept_files_replace_is_reported():
    output = checked(write_optimizer_files(), "-m", "optimizer=light,adam", "-o", "optimizer.lr=0.4")
    assert "add the trailing argument optimizer.lr=0.4" in output


@pytest.mark.parametrize("defaults, sweep", [
    ("[base, _self_]", "+experiment=a,b"), ("[base, _self_, {experiment: b}]", "experiment=glob(*)"),
])
def test_a_sweep_of_experiments_gives_the_jobs_that_hydra_composes(defaults, sweep, tmp_path):
    os.rename("base.yml", "base.yaml")
    write("experiment/a.yaml", "# @package _global_\njob_conf: {batch_size: 8, steps: 7}")
    write("experiment/b.yaml", "# @package _global_\njob_conf: {batch_size: 64, f: 1}")
    study = load(write("conf.yaml", f"defaults: {defaults}"), arguments=[sweep, "seed=1,2", "num_workers=9"], multirun=True)
    cells = [(name, seed) for name in "ab" for seed in (1, 2)]
    assert [job.job_name for job in study.each()] == [f"j/experiment={name},seed={seed}" for name, seed in cells]
    with hydra.initialize_config_dir(str(tmp_path), version_base="1.3"):
        for job, (name, seed) in zip(study.each(), cells, strict=True):
            arguments = [f"{sweep.partition('=')[0]}={name}", f"+job_conf.seed={seed}", "job_conf.num_workers=9"]
            assert job.job_conf == OmegaConf.to_container(hydra.compose("conf", arguments).job_conf)
    assert {job.job_conf["steps"] for job in study.smoke().each()} == {2}


def test_each_swept_file_is_checked_and_may_set_only_job_conf():
    write("experiment/a.yaml", "job_conf: {batch_size: 8}")
    write("experiment/b.yaml", "job_conf: {optimizer: adam}")
    write("experiment/c.yaml", "limits: {duration: 5}")
    result = CliRunner().invoke(app, ["check", spec("optimizer: {sgd: {lr: 0.5}}"), "-m", "+experiment=a,b"])
    assert result.exit_code == 3 and result.output.count("optimizer.lr is 0.5") == 1
    [problem] = problems("conf.yml", "+experiment=a,c", multirun=True)
    assert problem.key == "experiment" and "c also changes limits" in problem.message


def test_jobs_are_named_after_the_files_of_their_values():
    jobs = load(write_optimizer_files(), arguments=["optimizer=light,adam,rmsprop"], multirun=True).each()
    assert [job.cell.name for job in jobs] == ["optimizer=light", "optimizer=adam", "optimizer=rmsprop"]


@pytest.mark.parametrize("sweep, values, meant", [
    ("range(0.1,0.4,0.1)", [0.1, 0.2, 0.30000000000000004, 0.4], "=0.1,0.2,0.3"), ("sort(range(1.3,0,-0.5))", [0.5, 1, 1.5], "=0.3,0.8,1.3"),
    ("range(0.25,1,0.25)", [0.25, 0.5, 0.75], None), ("sort(range(3,0,-1))", [1, 2, 3], None),
])
def test_a_range_has_hydras_values_and_a_warning_if_they_surprise(sweep, values, meant):
    study = load("base.yml", arguments=[f"optimizer.lr={sweep}"], multirun=True)
    assert [job.job_conf["optimizer.lr"] for job in study.each()] == values
    assert [note[note.rindex("="):] for note in study.notes] == ([meant] if meant else [])


def test_a_function_of_the_running_script_must_move_into_a_module():
    [problem] = problems(spec("train_step: {_target_: __main__.step}"))
    assert "train_step" in problem.key and "into a module" in problem.remedy
