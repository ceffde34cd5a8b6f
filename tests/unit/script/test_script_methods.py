"""A script beside built-in methods: what reaches it, and what is refused."""

import pytest
import yaml

from kuiper.cluster.commands.plan import plan
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.config.load import load
from kuiper.spec import source
from kuiper.spec.schema import InvalidSpec
from tests.support.commands import called
from tests.support.scored_scripts import output

SHARED = {"algorithm": "fedavg", "num_workers": 10, "num_byzantine": 2, "dataset": "digits", "model": "mlp", "rounds": 3,
          "optimizer": {"sgd": {"lr": 0.1}}, "validation": 0.1}
ATTACKS = {"attack": ["none", {"alie": {"z": 1.5}}]}
BY_LABEL = {"attack": {"attack": {"none": "off", "alie.1.5": "little"}}}
LR, MOMENTUM = "optimizer.lr", "optimizer.momentum"


@pytest.fixture
def spec(tmp_path):
    def write(flags=None, *overrides, own=None, top=None, shared=None, **study):
        (tmp_path / "main.py").write_text("")
        script = {"command": "python main.py", "flags": flags or {}, "scores": ["{step} {top_1} {validation_top_1}"]}
        methods = {"Theirs": {"script": script, **(own or {})}, "Median": {"aggregator": "median"}}
        data = {"job_name": "s", "mode": "simulate", "study": {"methods": methods, **study}, "job_conf": SHARED | (shared or {})}
        (tmp_path / "s.yml").write_text(yaml.safe_dump(data | (top or {}), sort_keys=False))
        return load(tmp_path / "s.yml", overrides)

    return write


def arguments(spec):
    return [" ".join(line["words"][2:]) for _, config in composed(spec) if (line := config["job"].get("command_line"))]


def refusal(make):
    with pytest.raises(InvalidSpec) as caught:
        composed(make())
    return caught.value.problems[0]


def test_flags_take_the_values_and_the_labels_of_the_study(spec):
    flags = {"seed": "${seed}", "lr": "${optimizer.lr}", "f": "${f}", "set": {"dataset": {"digits": "D"}}, **BY_LABEL}
    study = spec(flags, shared={"f": "${num_byzantine}"}, grid=ATTACKS | {"seed": [1, 2]})
    assert arguments(study) == [f"--seed {seed} --lr 0.1 --f 2 --set D --attack {name}" for name in ("off", "little") for seed in (1, 2)]
    lines = []
    composed(study, progress=lambda line, host="": lines.append(str(line)))
    assert not [line for line in lines if "Theirs" in line]
    assert output("check", str(study.path)).count("Theirs does not get algorithm, model, num_workers, optimizer, rounds, validation") == 1
    assert [job["job_name"] for job in plan(study)] == [job.job_name for job in study.each()]
    assert len({job["code"]["digest"] for job in plan(study)}) == 2 and len(plan(study)) == 8


@pytest.mark.parametrize("shared", [{"optimizer": {"adam": {"lr": 0.5}}}, {"optimizer": "adam", LR: 0.5}, {"optimizer": "adam", "optimizer.adam.lr": 0.5}])
def test_every_spelling_of_a_parameter_reaches_the_script(spec, shared):
    assert arguments(spec({"opt": "${optimizer}", "lr": "${optimizer.lr}"}, shared=shared)) == ["--opt adam --lr 0.5"]


@pytest.mark.parametrize(("flags", "overrides", "more", "key", "named"), [
    ({}, [], {"grid": ATTACKS}, "attack", "an axis"),
    ({"attack": "${attack}"}, [], {"grid": ATTACKS}, "attack", "attack.z"),
    (BY_LABEL, [], {"grid": {"attack": ["none", {"alie": {"z": 3}}]}}, "script.flags.attack", "alie.3"),
    ({"lr": "${optimizer.lr}"}, [], {"together": [{LR: [0.1, 0.2], "rounds": [3, 4]}]}, "rounds", "an axis"),
    ({}, ["rounds=5"], {}, "rounds", "overridden"),
    ({}, [], {"own": {"aggregator": "krum"}}, "aggregator", "overridden"),
    ({}, [], {"own": {"rouds": 1}}, "rouds", "not a key"),
    ({"b": "${batch_size}"}, [], {}, "script.flags.b", "not set"),
])
def test_a_value_never_labels_a_row_without_reaching_the_script(spec, flags, overrides, more, key, named):
    problem = refusal(lambda: spec(flags, *overrides, **more))
    assert problem.key == f"job_conf.{key}" and named in problem.message


def test_an_axis_that_exclude_leaves_one_value_need_not_reach_the_script(spec):
    study = spec(grid={"rounds": [3, 4]}, exclude=[{"method": "Theirs", "rounds": 4}])
    assert [(config["job"]["cell"]["rounds"], "rounds" in config["job"].get("not_given", ())) for _, config in composed(study)] == [
        ("3", True), ("3", False), ("4", False)]


def test_an_override_reaches_the_script_and_a_flag_only_the_script(spec):
    assert arguments(spec({"n": "${rounds}"}, "rounds=5", "script.flags.fast=true")) == ["--n 5 --fast"]


@pytest.mark.parametrize("refers", [True, False])
@pytest.mark.parametrize("study", [{"grid": {LR: [0.2, 0.4]}, "tune": {"over": LR}}, {"search": {"space": {LR: [0.2, 0.4]}, "trials": 2}}])
def test_a_chosen_key_applies_only_if_the_script_refers_to_it(spec, study, refers):
    made = spec({"lr": "${optimizer.lr}"} if refers else {}, **study)
    assert sorted(arguments(made)) == (["--lr 0.2", "--lr 0.4"] if refers else [""])
    assert [LR in cell.labels for cell in made.study.cells] == [refers] * (1 + refers) + [True] * 2


def test_each_method_searches_its_own_keys(spec):
    space = {LR: [0.2, 0.4], MOMENTUM: [0.5], "script.flags.tau": [7]}
    cells = spec({"lr": "${optimizer.lr}"}, search={"space": space, "trials": 2}).study.cells
    assert {(cell.method.name, *sorted(cell.labels.keys() & space)) for cell in cells} == {("Theirs", LR, "script.flags.tau"), ("Median", LR, MOMENTUM)}


def test_without_attackers_a_script_runs_once_like_the_other_methods(spec):
    flags = {"f": "${num_byzantine}", "attack": {"attack": {"none": None, "sign_flip": "sf", "label_flip": "lf"}}}
    study = spec(flags, grid={"num_byzantine": [0, 2], "attack": ["sign_flip", "label_flip"]})
    assert arguments(study) == ["--f 0", "--f 2 --attack sf", "--f 2 --attack lf"] and len(study.each()) == 6


def test_a_script_is_the_same_job_whatever_else_the_study_has(spec):
    specs = spec(), spec({}, "method=Theirs"), spec(shared={"rounds": 9, "batch_size": 4})
    assert len({spec_hash(*composed(each)[0]) for each in specs}) == 1


@pytest.mark.parametrize("order", ["Theirs,Median", "Median,Theirs"])
def test_plan_has_the_training_jobs_beside_a_script(spec, order, tmp_path, monkeypatch, capsys):
    spec()
    data = yaml.safe_load((tmp_path / "s.yml").read_text())
    data["study"]["methods"] = {name: data["study"]["methods"][name] for name in order.split(",")}
    (tmp_path / "s.yml").write_text(yaml.safe_dump(data, sort_keys=False))
    monkeypatch.chdir(tmp_path)
    assert not called(monkeypatch, "plan", "s.yml")
    shown = capsys.readouterr().out
    assert "method=Median" in shown and "method=Theirs" in shown and shown.count("not measured yet") == 1


def test_the_study_is_written_as_yaml_once_for_all_its_jobs(spec, monkeypatch):
    study, dumped, dump = spec({"s": "${seed}"}, grid={"seed": [9101, 9102, 9103]}), [], source.dump
    monkeypatch.setattr(source, "dump", lambda data: dumped.append(data) or dump(data))
    assert len(plan(study, True)) == 6
    assert sum("study" in data for data in dumped) == 2  # for the scripts, and for the training jobs


def test_a_study_of_both_kinds_must_be_simulated(spec):
    problem = refusal(lambda: spec(top={"mode": "cluster", "ps_ip": "localhost", "worker_ips": ["localhost:10"]}))
    assert problem.key == "study.methods" and "mode: simulate" in problem.remedy


def test_a_method_has_the_other_keys_of_a_script(spec):
    study = spec({"n": "${rounds}"}, own={"script.resume": "--resume last.pt", "script.gpus": 2}, top={"recover": {"every": 60}})
    (_, config), _ = composed(study)
    assert (config["conf"]["script"]["resume"], config["conf"]["script"]["gpus"]) == ("--resume last.pt", 2)
