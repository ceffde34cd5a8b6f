"""A stranger gets the author's tables from an artifact, verifies its runs, and learns nothing about the author."""

import json
import pickle
import shutil
import subprocess
from functools import reduce
from hashlib import sha256
from operator import getitem
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.identity.environment import environment
from tests.support.artifacts import contents, says, traces, unpacked, written
from tests.support.jobs import events, share_code

METHOD = """
import os
from pathlib import Path

from helper import SCALE

if "IMPORTS" in os.environ:
    Path(os.environ["IMPORTS"]).touch()


def damped(updates, f):
    return SCALE * updates.mean(0)
"""
CONF = {"algorithm": "parameter_server", "model": "softmax", "dataset": "iris", "num_workers": 2, "steps": 4, "eval_interval": 2}
OWN = {"_target_": "mine.damped"}


@pytest.fixture
def author(tmp_path, monkeypatch):
    """A project whose folder, repository and surroundings have the word `marker`."""
    project = tmp_path / "home-marker" / "paper"
    share_code(project / "logs")
    (project / "mine.py").write_text(METHOD)
    (project / "helper.py").write_text("SCALE = 0.5\n")
    (project / "unrelated.py").write_text("NOTE = 'script-marker'\n")
    for words in (["init", "-q"], ["config", "user.name", "Name Marker"], ["config", "user.email", "marker@example.org"],
                  ["remote", "add", "origin", "git@example.org:lab-marker/paper.git"], ["add", "mine.py", "helper.py"], ["commit", "-qm", "first"]):
        if shutil.which("git"):
            subprocess.run(["git", "-C", str(project), *words], check=True)
    monkeypatch.setenv("TOKEN", "secret-marker")
    monkeypatch.setenv("WANDB_ENTITY", "entity-marker")
    monkeypatch.chdir(project)
    return project


def submitted(name, conf, *options, code=0, **keys):
    spec = {"job_name": name, "mode": "simulate", "allow": ["mine"], "job_conf": CONF | conf, **keys}
    Path(f"{name}.yml").write_text(f"# by comment-marker\n{yaml.safe_dump(spec, sort_keys=False)}")
    says("submit", f"{name}.yml", "--follow", *options, code=code)


def outputs(name):
    """Return the table, the figure and the whole report's numbers."""
    says("report", name, "--table", "-o", "table.md")
    says("report", name, "-o", "all.csv")
    says("plot", name, "-o", "figure.png")
    return [Path(each).read_bytes() for each in ("table.md", "all.csv", "figure.png")]


def test_a_study_is_read_and_verified_by_a_stranger(author, tmp_path, monkeypatch):
    for folder, slow in (("first", 1), ("second", 9)):  # Equal names make the study spell out the paths.
        (author.parent / folder).mkdir()
        (author.parent / folder / "devices.csv").write_text(f"id,ms_per_sample,kbit_per_s\n0,1,1000\n1,{slow},1000\n")
    paths = [str(author.parent / folder / "devices.csv") for folder in ("first", "second")]
    around = {"setup_commands": ["export SITE=setup-marker"], "secrets": ["TOKEN"], "exp_path": "/scratch/path-marker"}
    submitted("paper", {"aggregator": OWN, "devices": {"trace": {"path": paths[0]}}}, "--set", "seed=1,2", "-o", "optimizer.lr=0.3", **around)
    expected, table = outputs("paper"), str(kuiper.table(kuiper.load("paper")))
    (author / "helper.py").write_text("SCALE = 0.7\n")
    said = written("paper", tmp_path / "paper.zip")
    assert (said["runs"], said["findings"]) == (2, [])
    [warning] = said["warnings"]
    assert "changed since 2 of 2 runs used it: helper.py" in warning
    says("status", "paper")
    (author / "helper.py").write_text("SCALE = 0.5\n")
    assert written("paper", tmp_path / "again.zip")["warnings"] == []
    assert (tmp_path / "paper.zip").read_bytes() == (tmp_path / "again.zip").read_bytes()

    submitted("traces", {"devices": {"trace": {}}, "steps": 2}, study={"grid": {"devices.path": paths}})
    written("traces", tmp_path / "traces.zip")
    commits = [json.loads(path.read_text())["project_git"] for path in author.glob("logs/paper/*/*/code.json")]
    markers = ["marker", "Marker", str(tmp_path), *(git["commit"] for git in commits if git)]
    assert traces(tmp_path / "paper.zip", markers) == traces(tmp_path / "traces.zip", markers) == []
    files = contents(tmp_path / "paper.zip")
    assert files["helper.py"] == b"SCALE = 0.5\n" and not any(name.endswith((".safetensors", ".checkpoint")) for name in files)
    kinds = [json.loads(data)["cpu_kind"] for name, data in files.items() if name.endswith("/environment.json")]
    assert kinds == [environment()["cpu_kind"]] * 2

    shutil.rmtree(author.parent)
    unpacked(tmp_path / "traces.zip", tmp_path / "other", monkeypatch)
    assert says("run", "traces", "--from-step", "0").stdout.endswith("2 runs: 2 identical\n")
    project, imports = unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch), tmp_path / "imported"
    monkeypatch.setenv("IMPORTS", str(imports))
    assert outputs("paper") == expected
    assert str(kuiper.table(kuiper.load("paper"))) == table
    for words in ("status paper", "list --all", "show paper/seed=1", "report paper"):
        assert not says(*words.split()).stderr
    for words in ("run paper --from-step 0", "submit paper.yml", "check paper.yml --build", "retry paper", "resume paper", "run paper.yml -o study=null"):
        assert "--allow mine" in says(*words.split(), code=3).stderr, words
    assert not imports.exists()

    [command] = [line.split()[1:] for line in (project / "README.md").read_text().splitlines() if "--from-step" in line]
    assert says(*command).stdout.count("up to step 2") == 2 and imports.exists()
    assert says("run", "paper", "--from-step", "0", "--allow", "mine").stdout.endswith("2 runs: 2 identical\n")
    theirs = {run.config["conf"]["seed"]: events(run.folder, "evaluation")[-1] for run in kuiper.load("paper")}
    for words, count in ((["retry", "paper/seed=2"], 1), (["submit", "paper.yml"], 1)):
        [job] = json.loads(says(*words, "--allow", "mine", "--follow", "--json").stdout)[:count]
        ours, seed = events(job["run_dir"], "evaluation")[-1], int(job["job_name"][-1])
        assert (ours["digest"], ours["clock"]) == (theirs[seed]["digest"], theirs[seed]["clock"])
        assert "manifest" not in str(kuiper.table(kuiper.load("paper")))


def replaced(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


@pytest.mark.parametrize("study", [{}, {"grid": {"seed": [1]}}], ids=["job", "study"])
def test_a_deleted_name_is_in_no_copy(study, author, tmp_path, monkeypatch):
    choice, line = author / "groups/aggregator/ours.yaml", "# Author: deleted-marker\n"
    choice.parent.mkdir(parents=True)
    choice.write_text(f"{line}_target_: mine.damped\n_needs_: {{f: 0, plus: 1}}\n_source_: deleted-marker\n")
    (author / "mine.py").write_text(f"{line}{METHOD}\nimport torch\ndef net():\n    return torch.nn.Linear(4, 3)\n")
    conf = {"aggregator": "ours", "model": {"_target_": "mine.net"}, "checkpoint_interval": 2, "save_model": "last"}
    submitted("paper", conf, study=study, labels={"aggregator=ours": "deleted-marker"})
    for path in (choice, author / "mine.py"):
        replaced(path, line, "")
    for path in (choice, author / "paper.yml"):
        replaced(path, "deleted-marker", "Ours")
    assert "paper.yml" in written("paper", tmp_path / "early.zip")["warnings"][0]
    says("submit", "paper.yml", "--needed", "--follow")
    assert len(list(author.glob("logs/paper/**/job.json"))) == 1
    assert written("paper", tmp_path / "paper.zip", "--checkpoints")["warnings"] == []
    assert traces(tmp_path / "paper.zip", ["marker"]) == []
    files = contents(tmp_path / "paper.zip")
    assert not any(data.startswith((b"PK", b"\x1f\x8b")) for data in files.values())  # Nothing hides in a nested archive.
    assert [data for name, data in files.items() if name.endswith("mine.py")] == [(author / "mine.py").read_bytes()] * 2
    assert [json.loads(data)["sources"]["mine"] for name, data in files.items() if name.endswith("model.json")] == [sha256(files["mine.py"]).hexdigest()[:16]]
    unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch)
    found = json.loads(says("run", "paper", "--from-step", "0", "--allow", "mine", "--json").stdout)
    assert (found["equal"], found["caveats"]) == ([0, 2, 4], [])


def test_every_older_text_is_named(author, tmp_path):
    (author / "helper.py").write_text('"""By deleted-marker."""\nSCALE = 0.5\n')
    submitted("pilot", {"aggregator": OWN, "seed": [1]})
    (author / "helper.py").write_text("SCALE = 0.5\n")
    replaced(author / "pilot.yml", "job_name: pilot", "job_name: paper")
    says("submit", "pilot.yml", "--accept-code", "--set", "seed=1,2", "--follow")
    code, name = written("paper", tmp_path / "paper.zip")["warnings"]
    [(_, file)] = traces(tmp_path / "paper.zip", ["marker"])
    assert f"in {file}." in code and "'pilot'" in name


def test_one_archive_holds_several_studies(author, tmp_path, monkeypatch):
    submitted("first", {"aggregator": OWN}, "--set", "batch_size=4,8")
    says("submit", "first.yml", "-o", "job_name=second", "--set", "batch_size=8,16", "--follow")
    expected = {name: (str(kuiper.table(kuiper.load(name))), sorted(results(name).values())) for name in ("first", "second")}
    said = written("first", tmp_path / "both.zip", "second")
    assert (said["runs"], said["warnings"]) == (3, []) and not traces(tmp_path / "both.zip", ["marker"])
    project = unpacked(tmp_path / "both.zip", tmp_path / "reviewer", monkeypatch)
    for name in expected:
        assert str(kuiper.table(kuiper.load(name))) == expected[name][0]
        assert says("run", name, "--from-step", "0", "--allow", "mine").stdout.endswith("2 runs: 2 identical\n")
    shutil.rmtree("logs")
    for line in (line for line in (project / "README.md").read_text().splitlines() if "kuiper submit" in line):
        says(*line.split()[1:])
    assert all(sorted(results(name).values()) == digests for name, (_, digests) in expected.items())


def test_an_artifact_has_the_set_up_table(author, tmp_path, monkeypatch):
    submitted("sizes", {}, study={"grid": {"batch_size": [3, 7]}})
    written("sizes", tmp_path / "sizes.zip")
    project = unpacked(tmp_path / "sizes.zip", tmp_path / "reader", monkeypatch)
    assert (project / "setup/sizes.md").read_text() in says("report", "sizes", "--setup").stdout
    assert [run.conditions["batch_size"] for run in kuiper.load("sizes")] == [3, 7]


def test_a_replay_says_first_that_all_scores_agree(author):
    submitted("grid", {"seed": [1, 2]})
    for run in kuiper.load("grid"):
        _, middle, last = events(run.folder, "evaluation")
        replaced(run.folder / "ps/metrics.jsonl", middle["digest"], "0" * 16)
    replaced(run.folder / "ps/metrics.jsonl", str(last["loss"]), "null")  # This difference has no size.
    said = says("run", "grid", "--from-step", "0", code=100).stdout
    assert said.endswith("1 equal in all scores, 1 different\n") and said.count("\n  all scores agree") == 1


def test_edits_are_detected_also_if_the_manifest_is_forged(author, tmp_path, monkeypatch):
    submitted("one", {"aggregator": OWN})
    written("one", tmp_path / "one.zip")

    def replayed(name, edit, forged=True):
        project = unpacked(tmp_path / "one.zip", tmp_path / name, monkeypatch)
        edit(project, *project.glob("logs/one/*"))
        if forged:
            (project / "kuiper-artifact.json").write_text('{"files": {}}')
        return json.loads(says("run", "one", "--from-step", "0", "--allow", "mine", "--json", code=100).stdout)

    def raise_score(project, run):
        perf = pickle.loads((run / "ps/training_perf").read_bytes())
        perf["perf"][4]["top_1: "] += 1.5
        (run / "ps/training_perf").write_bytes(pickle.dumps(perf))

    found = replayed("score", raise_score)
    assert (found["difference"]["step"], found["equal"]) == (4, [0, 2])
    assert found["largest"] == {"top_1": {"difference": pytest.approx(1.5), "step": 4}}

    def drop_last_score(project, run):
        perf = pickle.loads((run / "ps/training_perf").read_bytes())
        del perf["perf"][4]
        (run / "ps/training_perf").write_bytes(pickle.dumps(perf))

    assert replayed("shorter", drop_last_score)["difference"]["recorded"] == 2
    found = replayed("setting", lambda project, run: replaced(run / "config.yaml", "batch_size: 32", "batch_size: 16"))
    assert found["difference"]["step"] == 2 and found["largest"]["loss"]["difference"] > 0
    found = replayed("method", lambda project, run: replaced(project / "helper.py", "0.5", "0.6"))
    assert found["difference"]["key"] == "digest" and "helper.py" in found["caveats"][0]
    found = replayed("claim", lambda project, run: replaced(project / "one.yml", "steps: 4", "steps: 2"), forged=False)
    assert (found["difference"], found["edited"]) == (None, ["one.yml"])
    found = replayed("caveat", lambda project, run: replaced(run / "job.json", '"caveats": {}', '"caveats": {"unchecked": "x"}'), forged=False)
    assert [Path(name).name for name in found["edited"]] == ["job.json"]


def test_a_short_replay_trains_every_run_and_misses_a_deleted_one(author, tmp_path, monkeypatch):
    submitted("grid", {}, "--set", "eval_interval=2,4,1")
    written("grid", tmp_path / "grid.zip")
    project = unpacked(tmp_path / "grid.zip", tmp_path / "reviewer", monkeypatch)
    assert "--until-step 4" in (project / "README.md").read_text()
    assert says("run", "grid", "--from-step", "0", "--until-step", "2").stdout.endswith("2 identical, 1 not compared\n")
    shutil.rmtree(project / "logs/grid/eval_interval=1")
    assert says("run", "grid", "--from-step", "0", code=100).stdout.endswith("2 runs: 2 edited\n")


def test_evaluations_at_a_time_on_the_wall_clock_are_no_difference(author):
    submitted("timed", {"steps": 40, "eval_interval": 20, "eval_at_time": [0.002]}, mode="cluster", ps_ip="localhost", worker_ips=["localhost:1"])
    assert says("run", "timed", "--from-step", "0").stdout.startswith("all 3 digests equal")


def test_a_study_names_the_runs_that_raced_on_the_wall_clock(author):
    submitted("raced", {}, "--set", "seed=1,2")
    [config] = author.glob("logs/raced/seed=2/*/config.yaml")
    replaced(config, "clock: virtual", "clock: wall")
    replaced(config, "quorum: null", "quorum: 1")
    said = says("run", "raced", "--from-step", "0", code=100).stdout
    assert "seed=2: cannot be replayed" in said and "largest differences: " in said and said.endswith("1 identical, 1 cannot be replayed\n")


def test_a_dataset_is_named_and_not_included(author, tmp_path):
    for name in ("train", "test"):
        (author / f"{name}.csv").write_text("a,b,label\n" + "".join(f"{row % 11},{row % 3},{row % 2}\n" for row in range(70 + len(name))))
    (author / "token.txt").write_text("never read")
    (author / "groups/optimizer").mkdir(parents=True)
    (author / "groups/optimizer/soft.yaml").write_text("_target_: torch.optim.SGD\n_doc_: unused, and the start of `softmax`\nlr: 0.1\n")
    (author / "helper.py").write_text("SCALE = 0.5\nNAMES = 'train.csv', 'token.txt'\n")
    (author / "mine.py").write_text(METHOD.replace("(updates, f)", "(updates, f, tracker)"))
    submitted("one", {"dataset": {"table": {"train": "train.csv", "test": "test.csv"}}, "aggregator": OWN | {"tracker": 0.9}})
    said = written("one", tmp_path / "one.zip")
    assert (said["left_out"], said["included"]) == (["test.csv", "train.csv"], ["helper.py", "mine.py", "one.yml"])
    assert b"tracker: 0.9" in contents(tmp_path / "one.zip")["one.yml"]
    files, [run] = contents(tmp_path / "one.zip"), kuiper.load("one")
    assert not any(name.endswith((".csv", ".txt")) for name in files) and events(run.folder, "start")[0]["data"]["train"].encode() in files["README.md"]


@pytest.mark.parametrize("remote", ["git@example.org:lab-marker/paper.git", "https://example.org/lab-marker/paper/"], ids=["ssh", "slash"])
def test_lines_that_identify_the_author_are_named(remote, author, tmp_path):
    if shutil.which("git"):
        subprocess.run(["git", "remote", "set-url", "origin", remote], check=True)
    (author / "helper.py").write_text(f"# Name Marker\nSCALE = 0.5\nKEY = 'secret-marker'\nHERE = '{author}/x'\nURL = 'https://lab-marker.example.org'\n")
    submitted("one", {"aggregator": OWN}, secrets=["TOKEN"])
    done = says("collect", "one", "--artifact", str(tmp_path / "one.zip"))
    named = {line.split()[0] for line in done.stderr.splitlines() if line.startswith("  ")}
    assert named == {f"helper.py:{line}" for line in ((1, 3, 4, 5) if shutil.which("git") else (3, 4))}
    assert "secret-marker" not in done.stderr
    assert contents(tmp_path / "one.zip")["helper.py"] == (author / "helper.py").read_bytes()


def test_a_search_and_reused_runs_give_the_same_table(author, tmp_path, monkeypatch):
    search = {"space": {"optimizer.lr": [0.001, 0.1, 1.0]}}
    conf = {"validation": 0.2, "steps": 6}
    submitted("first", conf | {"aggregator": OWN})
    submitted("grid", conf, study={"grid": {"aggregator": [OWN, "median"]}}, labels={"aggregator=median": "Median"})
    submitted("tuned", conf, study={"search": search})
    expected = {name: outputs(name) for name in ("grid", "tuned")}
    for name in expected:
        written(name, tmp_path / f"{name}.zip")
    for name, runs in (("grid", 2), ("tuned", 3)):
        unpacked(tmp_path / f"{name}.zip", tmp_path / name, monkeypatch)
        assert outputs(name) == expected[name] and not traces(tmp_path / f"{name}.zip", ["marker"])
        assert says("run", name, "--from-step", "0", "--allow", "mine").stdout.endswith(f"{runs} runs: {runs} identical\n")
        says("report", name)


def test_a_reviewer_rebuilds_the_breakdown_of_a_searched_study(author, tmp_path, monkeypatch):
    grid = {"aggregator": ["centered_clipping", "krum"], "attack": ["sign_flip", {"alie": {"z": 1.5}}], "num_byzantine": [0, 1, 2]}
    search = {"space": {"aggregator.tau": [0.01, 10]}, "worst_over": "attack", "tune_on": {"num_byzantine": [1]}}
    submitted("paper", {"validation": 0.2, "num_workers": 5, "steps": 2, "batch_size": 8}, study={"grid": grid, "search": search})
    assert written("paper", tmp_path / "paper.zip")["warnings"] == [] and not traces(tmp_path / "paper.zip", ["marker"])
    text = contents(tmp_path / "paper.zip")["README.md"].decode()
    table, figure = (line.split()[1:] for line in text.splitlines() if "--worst-over attack" in line)

    def rebuilt():
        says(*table, "-o", "table.md")
        says(*figure, "-o", "figure.png")
        return Path("table.md").read_text(), Path("figure.png").read_bytes(), [job["job"]["job_name"] for job in kuiper.check("paper.yml")]

    expected = rebuilt()
    (unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch) / "kuiper-artifact.json").unlink()  # for `check`
    assert rebuilt() == expected


def archived(name, *keys):
    """Return the values of some keys in each job that the spec of an artifact describes."""
    written(name, "archive.zip")
    [text] = [text for file, text in contents("archive.zip").items() if "/" not in file and file.endswith(".yml")]
    spec = yaml.safe_load(text)
    assert spec["job_name"] == name.partition("/")[0] and b"oc.env" not in text
    return [tuple(reduce(getitem, key.split("."), job["conf"]) for key in keys) for job in kuiper.check(spec)]


SGD = {"optimizer": {"sgd": {"lr": 0.1}}}
RATES = {"optimizer.lr": [0.1, 0.2]}


@pytest.mark.parametrize(("conf", "study", "options", "expected"), [
    (SGD, {}, "-o optimizer.lr=0.3", [(0.3, 32)]),
    ({"optimizer": {"sgd": {"lr": "${oc.decode:${oc.env:RATE,0.1}}"}}}, {}, "", [(0.3, 32)]),
    ({}, {"grid": RATES | {"batch_size": [4, 8]}, "exclude": [{"optimizer.lr": 0.2, "batch_size": 4}],
          "tune": {"over": "optimizer.lr", "by": "top_1"}}, "-o optimizer.lr=0.2", [(0.2, 8)]),
    ({}, {"together": [RATES | {"batch_size": [4, 8]}]}, "-o batch_size=8", [(0.2, 8)]),
    ({}, {"grid": {"optimizer": ["adam"]}}, "optimizer.lr=0.3", [(0.3, 32)]),
    ({"optimizer": {"adam": {"lr": 0.3}}}, {"grid": {"optimizer": ["adam", "adamw", {"sgd": {"lr": 0.1}}]}}, "", [(0.1, 32), (0.3, 32), (0.3, 32)]),
    ({"validation": 0.2}, {"search": {"space": RATES | {"batch_size": [4, 8]}}}, "-o batch_size=6", [(0.1, 6), (0.2, 6)]),
    ({"optimizer": {"sgd": {"lr": "${oc.decode:${oc.env:RATE}}"}}}, {"grid": RATES}, "", [(0.1, 32), (0.2, 32)]),
], ids=["parameter", "variable", "axis", "together", "argument", "same choice", "search", "replaced variable"])
def test_the_spec_needs_no_option_or_variable_of_the_author(author, monkeypatch, conf, study, options, expected):
    monkeypatch.setenv("RATE", "0.3")
    submitted("paper", conf, *options.split(), study=study)
    monkeypatch.delenv("RATE")
    assert sorted(archived("paper", "optimizer.lr", "batch_size")) == expected


def test_the_spec_has_the_last_grid_also_if_all_runs_were_reused(author):
    submitted("pilot", {"seed": [1]}, study={"grid": RATES})
    submitted("more", SGD | {"seed": 2})
    submitted("paper", {"seed": [1, 2]}, study={"grid": RATES, "exclude": [{"optimizer.lr": 0.2, "seed": 2}]})
    assert archived("paper", "optimizer.lr", "seed") == [(0.1, 1), (0.1, 2), (0.2, 1)]
    submitted("paper", {"seed": [1], "optimizer.lr": 0.2})
    assert archived("paper", "optimizer.lr", "seed") == archived("pilot/lr=0.2,seed=1", "optimizer.lr", "seed") == [(0.2, 1)]


def test_the_spec_has_the_length_of_a_resumed_run(author):
    submitted("one", {"checkpoint_interval": 3, "steps": 3})
    says("resume", "one", "-o", "steps=6", "--follow")
    assert archived("one", "steps") == [(6,)]
    says("run", "one", "--from-step", "0")


def test_a_race_shows_labels_and_does_not_miss_the_runs_that_it_skipped(author):
    search = {"space": {"optimizer.lr": [1e-6, 1e-5, 0.5]}, "race": True}
    study = {"grid": {"aggregator": [{"centered_clipping": {"tau": 50}}], "seed": [1, 2]}, "search": search}
    submitted("race", {"validation": 0.2}, study=study, labels={"aggregator=centered_clipping": "Ours"})
    assert says("collect", "race", "--artifact", "race.zip").stderr == ""
    assert says("run", "race", "--from-step", "0").stdout.endswith("4 identical, 2 not needed by the search\n")
    assert any("(Ours: lr 0.5)" in str(note) for note in kuiper.load("race").notes)


def test_a_sweep_over_files_keeps_each_file_and_no_option_of_wandb(author, tmp_path, monkeypatch):
    (author / "experiment").mkdir()
    for name, size in (("small", 4), ("large", 16)):
        (author / f"experiment/{name}.yaml").write_text(f"# @package _global_\njob_conf: {{batch_size: {size}}}\n")
    tracker = {"wandb": {"mode": "offline", "entity": "entity-marker", "project": "project-marker"}}
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    spec = {"job_name": "swept", "mode": "simulate", "job_conf": CONF | {"tracker": tracker}}
    Path("swept.yml").write_text(yaml.safe_dump(spec))
    says("submit", "swept.yml", "-m", "+experiment=small,large", "--follow")
    digests = {events(run.folder, "evaluation")[-1]["digest"] for run in kuiper.load("swept")}
    written("swept", tmp_path / "swept.zip")
    assert not traces(tmp_path / "swept.zip", ["marker"])
    unpacked(tmp_path / "swept.zip", tmp_path / "reviewer", monkeypatch)
    jobs = json.loads(says("retry", "swept", "--follow", "--json").stdout)
    assert len(digests) == 2 and {events(job["run_dir"], "evaluation")[-1]["digest"] for job in jobs} == digests


def test_models_and_checkpoints_are_added_on_request(author, tmp_path, monkeypatch):
    submitted("start", {"steps": 2})
    [start] = author.glob("logs/start/*")
    submitted("one", {"aggregator": OWN, "checkpoint_interval": 2, "init_from": str(start)})
    says("fork", "one", "--from-step", "2", "-o", "steps=6", "--follow")
    longer = events(kuiper.load("one-fork")[0].folder, "evaluation")[-1]["digest"]
    [weights] = written("one", tmp_path / "small.zip")["left_out"]
    for name in ("one", "one-fork"):
        assert not written(name, tmp_path / f"{name}.zip", "--checkpoints")["left_out"]
        assert not traces(tmp_path / f"{name}.zip", ["marker", str(tmp_path)])
    shutil.rmtree(author)

    assert weights in (unpacked(tmp_path / "small.zip", tmp_path / "small", monkeypatch) / "README.md").read_text()
    assert "no checkpoints" in says("resume", "one", "-o", "steps=6", "--allow", "mine", code=5).stderr
    unpacked(tmp_path / "one-fork.zip", tmp_path / "fork", monkeypatch)
    assert says("run", "one-fork", "--from-step", "0", "--allow", "mine").stdout.startswith("all 2 digests equal")
    unpacked(tmp_path / "one.zip", tmp_path / "whole", monkeypatch)
    assert kuiper.load("one").model() is not None
    assert says("run", "one", "--from-step", "0", "--allow", "mine").stdout.startswith("all 3 digests equal")
    [job] = json.loads(says("resume", "one", "-o", "steps=6", "--allow", "mine", "--follow", "--json").stdout)
    assert events(job["run_dir"], "evaluation")[-1]["digest"] == longer


@pytest.mark.parametrize(("words", "said"), [
    ("collect one --artifact paper.tar", ".zip"),
    ("collect one two", "--artifact"),
    ("run one.yml --until-step 2", "--from-step"),
    ("run one --from-step 4 --until-step 2", "at least 4"),
    ("submit one.yml --allow mine", "`allow:`"),
])
def test_wrong_options_are_refused(words, said):
    assert said in says(*words.split(), code=2).stderr


def results(name):
    """Return the final model of each job of a study."""
    return {run.config["job"]["job_name"]: events(run.folder, "evaluation")[-1]["digest"] for run in kuiper.load(name)}


def submit_as_the_readme_says():
    shutil.rmtree("logs")
    [command] = [line.split()[1:] for line in Path("README.md").read_text().splitlines() if "kuiper submit" in line]
    assert "warning" not in says(*command).stderr


def test_a_rerun_has_the_graph_and_the_names_of_the_authors_files(author, tmp_path, monkeypatch):
    files = {
        "graphs/line.csv": "source,target\n0,1\n1,2\n", "optimizer/fast.yml": "sgd: {lr: 0.5}",
        "experiment/small.yml": "job_conf: {batch_size: 4}", "experiment/large.yml": "job_conf: {batch_size: 16}",
    }
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    conf = {"algorithm": "d_psgd", "num_workers": 3, "topology": {"file": {"path": "graphs/line.csv"}}}
    submitted("paper", conf, "-m", "+experiment=small,large", defaults=[{"optimizer": "fast"}],
              study={"grid": {"optimizer": ["fast"]}}, labels={"experiment=small": "Ours", "optimizer=fast": "Fast"})
    expected = results("paper")
    assert written("paper", tmp_path / "paper.zip")["warnings"] == []
    replaced(Path("graphs/line.csv"), "1,2", "0,2")
    assert "graphs/line.csv" in written("paper", tmp_path / "edited.zip")["warnings"][0]
    unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch)
    submit_as_the_readme_says()
    assert results("paper") == expected and "paper/optimizer=fast,experiment=small" in expected


LOADER = """
import numpy, torch

def load(path):
    x = torch.tensor(numpy.loadtxt(path), dtype=torch.float32)
    return (torch.utils.data.TensorDataset(x, x[:, 0].long() % 2),) * 2
"""


def test_a_dataset_below_a_variable_is_asked_for_and_then_found(author, tmp_path, monkeypatch):
    (author / "mine.py").write_text(LOADER)
    for seed in (1, 2):
        (author.parent / f"fold{seed}.txt").write_text("".join(f"{row % 4} {seed}\n" for row in range(80)))
    monkeypatch.setenv("FOLDS", str(author.parent))
    submitted("paper", {"dataset": {"_target_": "mine.load", "path": "${oc.env:FOLDS,/home/default-marker}/fold${seed}.txt"}, "seed": [1, 2]})
    monkeypatch.delenv("FOLDS")
    expected, said = results("paper"), written("paper", tmp_path / "paper.zip")
    assert not said["warnings"] and not traces(tmp_path / "paper.zip", ["marker"])
    assert "    FOLDS\n" in (unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch) / "README.md").read_text()
    error = says("run", "paper", "--from-step", "0", "--allow", "mine", code=3).stderr
    assert "FOLDS" in error and "Traceback" not in error
    monkeypatch.setenv("FOLDS", str(author.parent))
    assert says("run", "paper", "--from-step", "0", "--allow", "mine").stdout.endswith("2 runs: 2 identical\n")
    submit_as_the_readme_says()
    assert results("paper") == expected


def test_an_archived_study_with_skipped_cells_has_the_same_jobs(author):
    grid = {"attack": ["sign_flip", "ipm"], "num_byzantine": [0, 1, 2]}
    submitted("paper", {"num_workers": 4, "aggregator": "median"}, study={"grid": grid})
    assert sorted(archived("paper", "num_byzantine")) == [(0,), (1,), (1,)]
    said = says("plot", "paper", "--x", "num_byzantine", "--worst-over", "attack", "--json")
    points = json.loads(said.stdout)["points"]
    assert [(point["num_byzantine"], point["worst"] in grid["attack"]) for point in points] == [("0", False), ("1", True)]


@pytest.mark.parametrize(("options", "rows"), [(["--set", "aggregator.m=1,2"], 3), (["-o", "aggregator.m=2"], 2)], ids=["axis", "override"])
def test_a_parameter_of_one_method_is_reported_and_repeated(options, rows, author, tmp_path, monkeypatch):
    submitted("paper", {"num_workers": 5}, *options, study={"methods": {"Mean": {}, "Krum": {"aggregator": "multi_krum"}}})
    table = kuiper.table(kuiper.load("paper"))
    assert len(table.row_values) == len(table.cells) == rows
    for words in (["report", "paper"], ["plot", "paper"], ["status", "paper"]):
        says(*words)
    written("paper", tmp_path / "paper.zip")
    unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch)
    shutil.rmtree("logs")
    says("submit", "paper.yml", "--allow", "mine", "--follow")
    assert str(kuiper.table(kuiper.load("paper"))) == str(table)
