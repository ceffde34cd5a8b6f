"""Copies of a spec keep its job_name. Each file, and each command that kuiper prints, still selects its own runs."""

import json
import re
import shlex
import shutil
import zipfile
from pathlib import Path

import pytest
import yaml
from rich.console import Console

from kuiper.cluster.runs import ledger
from tests.support.commands import called

CONF = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 2}
ENDLESS = 10**8


@pytest.fixture
def kuiper(tmp_path, monkeypatch, capsys):
    """Run a command line in a new project, and return its output and its messages."""
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))

    def run(line, code=0):
        ended = called(monkeypatch, *shlex.split(line))
        output = capsys.readouterr()
        assert ended == code, output
        return output

    yield run
    if active := [job.run_id for job in ledger.jobs() if job.final is None]:
        called(monkeypatch, "stop", "--grace", "1", *active)


def write(file, lr, **conf):
    spec = {"job_name": "demo", "mode": "simulate", "job_conf": {**CONF, "optimizer": {"sgd": {"lr": lr}}, **conf}}
    Path(file).write_text(yaml.safe_dump(spec))


def shown(kuiper, word):
    return json.loads(kuiper(f"status {word} --json").out)


def settings(kuiper, word):
    """Return the learning rate and the seed of each run that a word selects."""
    confs = [yaml.safe_load(Path(run["run_dir"], "config.yaml").read_text())["conf"] for run in shown(kuiper, word)]
    return sorted((conf["optimizer"]["lr"], conf["seed"]) for conf in confs)


def printed_words(text):
    return set(re.findall(r"kuiper (?:status|logs|stop|wait|resume|report|plot) ([^\s`]+)", text))


def test_each_copy_of_a_job_means_its_own_run(kuiper, monkeypatch):
    rates, printed = {"base.yml": 0.01, "fast.yml": 0.3}, {}
    for file, lr in rates.items():
        write(file, lr, seed=1)
        printed[file] = printed_words(kuiper(f"submit {file}").out)
        kuiper(f"wait {file}")
    for file, lr in rates.items():
        assert printed[file] and all(settings(kuiper, word) == [(lr, 1)] for word in (file, *printed[file]))
        assert not kuiper(f"status {file}").err
    assert settings(kuiper, "demo") == [(0.3, 1)] and "fast.yml" in kuiper("status demo").err
    listed = kuiper("list").out.splitlines()
    assert [line.split() for line in listed[2::2]] == [["fast.yml", "optimizer.lr=0.3"], ["base.yml", "optimizer.lr=0.01"]]

    with monkeypatch.context() as terminal:
        terminal.setattr("kuiper.cli.list.console", lambda: Console(width=80))
        narrow = kuiper("list").out
    assert max(map(len, narrow.splitlines())) <= 80 and len(narrow.splitlines()) == 5 and "optimizer.lr=0.3" in narrow

    write("again.yml", 0.01, seed=1)
    assert "fast.yml" in kuiper("status again.yml").err
    assert all("fast.yml" in kuiper(f"{verb} again.yml", code=2).err for verb in ("stop", "clean"))
    kuiper("submit again.yml --needed")
    monkeypatch.chdir(Path.cwd().rename(Path.cwd().with_name("moved")))
    assert shown(kuiper, "again.yml")[0]["run_id"] == shown(kuiper, "base.yml")[0]["run_id"]

    assert "reused" in kuiper("clean again.yml --yes", code=2).err
    assert "again.yml" in kuiper("clean base.yml --yes", code=2).err
    kuiper("clean base.yml again.yml --yes")
    assert [job.run_id for job in ledger.jobs()] == [run["run_id"] for run in shown(kuiper, "fast.yml")]
    kuiper("clean fast.yml --yes")
    assert not [path for path in Path("logs").iterdir() if path.name not in (".code", ".gitignore")]


def test_each_copy_of_a_study_means_its_own_runs_with_the_reused_ones(kuiper):
    studies = {"a.yml": (0.01, [1, 2]), "b.yml": (0.3, [1, 2]), "more.yml": (0.01, [2, 3, 4])}
    for file, (lr, seeds) in studies.items():
        write(file, lr, seed=seeds)
        words = printed_words(kuiper(f"submit {file} -f").out)
        assert words and all(settings(kuiper, word) == [(lr, seed) for seed in seeds] for word in words)
    assert len(ledger.jobs()) == 6
    for file, (lr, seeds) in studies.items():
        assert settings(kuiper, file) == [(lr, seed) for seed in seeds]
    scores = [run["evaluation"]["top_1"] for run in shown(kuiper, "b.yml")]
    kuiper("report b.yml -o b.md")
    assert f"{sum(scores) / 2:.2f} ±" in Path("b.md").read_text()

    before = {file: {run["run_id"] for run in shown(kuiper, file)} for file in studies}
    kuiper("retry b.yml -f")
    after = {file: {run["run_id"] for run in shown(kuiper, file)} for file in studies}
    assert not after.pop("b.yml") & before.pop("b.yml") and after == before

    shutil.rmtree("logs/.submits")  # as releases up to 0.10.0 left it
    assert settings(kuiper, "a.yml") == [(0.01, 1), (0.01, 2)] and settings(kuiper, "b.yml") == [(0.3, 1), (0.3, 2)]


def test_a_name_includes_its_resumed_run_and_a_file_only_its_own(kuiper):
    write("long.yml", 0.01, steps=ENDLESS, checkpoint_interval=1)
    write("short.yml", 0.3, seed=[1, 2])
    run_id = kuiper("submit long.yml -q").out.strip()
    while not list(Path("logs/demo", run_id).glob("ps/checkpoint/*.checkpoint")):
        kuiper("wait long.yml --timeout 0.1s", code=101)
    kuiper("stop long.yml")
    kuiper("submit short.yml -f")
    assert printed_words(kuiper(f"resume {run_id}").out) == {run_id}

    kuiper("wait demo --timeout 0s", code=101)
    assert run_id in {run["run_id"] for run in shown(kuiper, "demo")}
    kuiper("wait short.yml")
    kuiper("stop short.yml")
    assert f"kuiper stop {run_id}" in kuiper("clean long.yml --yes", code=5).err
    kuiper("stop demo")
    assert [run["state"] for run in shown(kuiper, "long.yml")] == ["STOPPED"]


def test_clean_removes_only_the_checkpoints_if_asked_to(kuiper):
    write("conf.yml", 0.01, checkpoint_interval=1)
    kuiper("submit conf.yml -f")
    [job] = ledger.jobs()
    files = {path for path in job.run_dir.rglob("*") if "checkpoint" not in path.relative_to(job.run_dir).parts}
    assert not json.loads(kuiper("clean --checkpoints --yes --json").out)["checkpoints"]  # It is too recent.
    [freed] = json.loads(kuiper("clean demo --checkpoints --yes --json").out)["checkpoints"]
    assert freed["run_id"] == job.run_id and freed["bytes"] > 0 and set(job.run_dir.rglob("*")) == files
    assert "already succeeded" in kuiper("submit conf.yml --needed").err


@pytest.mark.parametrize("name", ["demo", "other"])
def test_the_retry_of_a_study_leaves_the_newer_run_of_a_job_that_it_reuses(kuiper, name):
    write("a.yml", 0.01, seed=1)
    write("c.yml", 0.01, seed=[1, 2])
    Path("c.yml").write_text(Path("c.yml").read_text().replace("demo", name))
    for file in ("a.yml", "c.yml"):
        kuiper(f"submit {file} --follow")
    write("a.yml", 0.2, seed=1)
    kuiper("submit a.yml --follow")
    kuiper("retry c.yml --follow")
    assert settings(kuiper, "a.yml") == [(0.2, 1)] and settings(kuiper, "c.yml") == [(0.01, 1), (0.01, 2)]


@pytest.mark.parametrize("word", ["part", "part/seed=1"])
def test_the_retry_of_reused_runs_belongs_to_the_study_that_was_named(kuiper, word):
    write("a.yml", 0.01, seed=[1])
    kuiper("submit a.yml --set optimizer.lr=0.1,0.2 --follow")
    before = [run["run_id"] for run in shown(kuiper, "demo")]
    assert "already succeeded" in kuiper("submit a.yml -o job_name=part -o optimizer.lr=0.2").err
    [new] = json.loads(kuiper(f"retry {word} --follow --json").out)
    assert Path(new["run_dir"]).parent == Path("logs/part/seed=1").resolve()
    assert [run["run_id"] for run in shown(kuiper, "part")] == [new["run_id"]] and settings(kuiper, "part") == [(0.2, 1)]
    assert [run["run_id"] for run in shown(kuiper, "demo")] == before

    assert "checkpoint of part/seed=1" in kuiper("collect part --checkpoints --artifact part.zip").err
    Path("published.yml").write_bytes(zipfile.ZipFile("part.zip").read("part/a.yml"))
    assert "already succeeded" in kuiper("submit published.yml").err and settings(kuiper, "published.yml") == [(0.2, 1)]


@pytest.mark.parametrize("name", ["demo", "other"])
def test_clean_keeps_a_run_that_another_file_shows(kuiper, name):
    write("a.yml", 0.01, seed=1)
    write("c.yml", 0.01, seed=[1, 2])
    Path("c.yml").write_text(Path("c.yml").read_text().replace("demo", name))
    for file in ("a.yml", "c.yml"):
        kuiper(f"submit {file} --follow")
    assert "c.yml" in kuiper("clean a.yml --yes", code=2).err
    kuiper(f"clean {name} --yes")
    assert settings(kuiper, "a.yml") == [(0.01, 1)]
    kuiper(f"clean {shown(kuiper, 'a.yml')[0]['run_id']} --yes")
    assert not list(Path("logs").rglob("job.json"))


@pytest.mark.parametrize("seeds", [3, [3, 4]])
def test_the_other_files_keep_their_runs_after_the_latest_study_is_cleaned(kuiper, seeds):
    write("d.yml", 0.3, seed=seeds)
    write("c.yml", 0.01, seed=[1, 2])
    for file in ("d.yml", "c.yml"):
        kuiper(f"submit {file} --follow")
    before = settings(kuiper, "d.yml")
    kuiper("clean c.yml --yes")
    assert settings(kuiper, "d.yml") == settings(kuiper, "demo") == before


def test_clean_keeps_the_runs_that_the_same_file_shows_under_another_name(kuiper):
    write("c.yml", 0.01, seed=[1, 2])
    kuiper("submit c.yml -o job_name=pilot -o seed=[1,3] --follow")
    kuiper("submit c.yml --follow")
    assert shown(kuiper, "demo/seed=1")[0]["job_name"] == "pilot/seed=1"
    assert "reused" in kuiper("clean demo/seed=1 --yes", code=2).err
    assert "demo of c.yml also shows" in kuiper("clean pilot --yes").err
    assert settings(kuiper, "demo") == [(0.01, 1), (0.01, 2)] and len(ledger.jobs()) == 2


def test_a_cleaned_study_no_longer_keeps_the_runs_that_it_reused(kuiper):
    write("c.yml", 0.01, seed=[1, 2])
    kuiper("submit c.yml -o job_name=pilot -o seed=[1,3] --follow")
    for line in ("submit c.yml --follow", "clean demo --yes", "clean pilot --yes"):
        kuiper(line)
    assert not ledger.jobs()


def test_clean_takes_no_name_for_the_job_of_another_project(kuiper, tmp_path, monkeypatch):
    write("c.yml", 0.01)
    kuiper("submit c.yml --follow")
    (tmp_path / "copy").mkdir()
    monkeypatch.chdir(tmp_path / "copy")
    assert "another project" in kuiper("clean demo --yes", code=2).err and ledger.jobs()
    kuiper("clean ../project/c.yml --yes")
    assert not ledger.jobs()


def test_a_table_shows_the_length_of_a_method_that_was_trained_longer_on_one_dataset(kuiper):
    study = {"methods": {"Slow": {"optimizer.lr": 0.01}, "Fast": {"optimizer.lr": 0.1}}, "grid": {"dataset": ["iris", "digits"]}}
    Path("c.yml").write_text(yaml.safe_dump({"job_name": "demo", "mode": "simulate", "study": study, "job_conf": CONF | {"checkpoint_interval": 2}}))
    kuiper("submit c.yml --follow")
    kuiper("resume demo/method=Fast,dataset=iris steps=40 --follow")
    kuiper("report demo --table -o default.md")
    kuiper("report demo --table --rows method --columns dataset -o given.md")
    assert re.search(r"Fast\s*\|\s*40", Path("default.md").read_text())
    assert "different numbers of steps: 2, 40" in Path("given.md").read_text()


def test_the_retry_of_a_search_repeats_only_the_runs_that_it_needed(kuiper):
    write("a.yml", 0.01, validation=0.2)
    study = {"grid": {"seed": [1, 2]}, "search": {"space": {"optimizer.lr": [0.01, 0.5]}, "trials": 2, "tune_on": {"seed": [1]}}}
    Path("a.yml").write_text(Path("a.yml").read_text() + yaml.safe_dump({"study": study}))
    kuiper("submit a.yml --follow")
    table = kuiper("report demo --table -o table.md").out
    kuiper("retry demo --follow")
    assert len([job for job in ledger.jobs() if job.retry_of]) == 3
    assert kuiper("report demo --table -o table.md").out == table
