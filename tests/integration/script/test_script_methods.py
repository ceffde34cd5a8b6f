"""A study of a built-in method, the user's own, and a script whose scores follow from its flags."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import numpy
import pytest
import yaml

import kuiper
from tests.support.artifacts import unpacked
from tests.support.scored_scripts import SCORES, SOURCE, accuracy, output

LR = "optimizer.lr"
FLAGS = {"seed": "${seed}", "rounds": "${rounds}", "shift": {"attack": {"none": 0, "sign_flip": -5}}}


def write(flags, scores=SCORES, **study):
    """Write a project whose spec lies below the top of its checkout, and continue in the spec's folder."""
    Path("theirs").mkdir(exist_ok=True)
    Path("theirs/main.py").write_text(SOURCE)
    Path("mine.py").write_text("def rule(updates, f):\n    return updates.mean(dim=0)\n")
    script = {"command": "python theirs/main.py", "flags": FLAGS | flags, "scores": scores}
    methods = {"Theirs": {"script": script}, "Median": {"aggregator": "median"}, "Mine": {"aggregator": {"_target_": "mine.rule"}}}
    conf = {"algorithm": "fedavg", "num_workers": 4, "num_byzantine": 1, "dataset": "digits", "model": "mlp", "rounds": 2, "validation": 0.1}
    study = {"methods": methods, **study, "grid": {"attack": ["none", "sign_flip"], "seed": [1], **study.get("grid", {})}}
    spec = {"job_name": "s", "mode": "simulate", "allow": ["mine"], "study": study, "job_conf": conf}
    Path("s.yml").write_text(yaml.safe_dump(spec, sort_keys=False))


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    (tmp_path / "paper" / "exp").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "paper" / "exp")


def means():
    return {key: entry.mean for key, entry in kuiper.table(kuiper.load("s")).cells.items()}


def runs():
    return sorted(path.parent.parent.name.partition(",")[0] for path in Path("logs/s").glob("*/*/config.yaml"))


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_a_script_shares_the_table_the_reuse_and_the_artifact_of_a_study(tmp_path, monkeypatch):
    write({})
    for command in (["init", "-q"], ["add", "."]):
        subprocess.run(["git", *command], cwd="..", check=True)
    output("submit", "s.yml", "--follow")
    found = means()
    assert list(found) == [(method, attack) for method in ("Theirs", "Median", "Mine") for attack in ("none", "sign_flip")]
    assert [found["Theirs", "none"], found["Theirs", "sign_flip"]] == pytest.approx([accuracy(0.1, 1, 2), accuracy(0.1, 1, 2) - 5])
    setup = output("report", "s", "--setup")
    assert "Theirs: own split, own model" in setup and "does not get" not in setup
    assert "shared by kuiper's own" in setup and "shared by all" not in setup and "within each seed:" not in setup
    output("report", "s", "-o", "r.md")
    assert Path("r.md").read_text().count("Theirs: own split") == 1 and "different environments" not in Path("r.md").read_text()

    write({}, scores=[SCORES[0], "final {top_1}"])
    output("submit", "s.yml", "--follow")
    assert len(runs()) == 6 and means()["Theirs", "none"] == pytest.approx(81)
    Path("theirs/main.py").write_text(SOURCE.replace("final {90", "final {80"))
    output("submit", "s.yml", "--follow")
    assert runs() == ["method=Median"] * 2 + ["method=Mine"] * 2 + ["method=Theirs"] * 4
    found = means()

    output("collect", "s", "--artifact", str(tmp_path / "a.zip"))
    shutil.rmtree(tmp_path / "paper")
    top = unpacked(tmp_path / "a.zip", tmp_path / "reviewer", monkeypatch)
    monkeypatch.chdir(top / "exp")
    assert means() == found
    commands = [shlex.split(line)[1:] for line in (top / "README.md").read_text().splitlines() if line.startswith("    kuiper")]
    assert {"run", "submit"} <= {command[0] for command in commands}
    for command in (command for command in commands if command[0] in ("run", "submit")):
        output(*command)
    assert len(runs()) == 12 and means() == found


@pytest.mark.parametrize("refers", [True, False])
@pytest.mark.parametrize("study", [
    {"grid": {LR: [0.2, 0.3]}, "tune": {"over": LR}},
    {"search": {"space": {LR: [0.2, 0.3]}, "trials": 2, "race": True, "worst_over": "attack"}},
], ids=["tune", "search"])
def test_a_script_is_tuned_with_the_others_if_it_refers_to_the_key(study, refers):
    write({"lr": "${optimizer.lr}"} if refers else {}, SCORES if refers else SCORES[:2], exclude=[{"method": "Mine"}], **study)
    output("submit", "s.yml", "--follow")
    table = output("report", "s", "--table")
    expected = accuracy(0.3 if refers else 0.1, 1, 2)
    row = table.partition("| Theirs")[2].partition("| Median")[0]
    assert f"{expected:.2f}" in row and f"{expected - 5:.2f}" in row
    output("report", "s", "-o", "r.md")


@pytest.mark.parametrize("command", ["env/bin/python main.py", "sh -c 'env/bin/python main.py'", "python main.py"])
def test_a_script_is_credited_only_with_the_libraries_of_its_own_interpreter(command):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", "env"], check=True)
    Path("main.py").write_text("import importlib.util\nprint('acc', 50 + bool(importlib.util.find_spec('numpy')))")
    Path("s.yml").write_text(yaml.safe_dump({"job_name": "s", "job_conf": {"script": {"command": command, "scores": ["acc {top_1}"]}}}))
    output("submit", "s.yml", "--follow")
    output("report", "s", "-o", "r.md")
    [run] = kuiper.load("s")
    assert (f"| {numpy.__version__} |" in Path("r.md").read_text()) == (run.values == (51,)) == (command == "python main.py")
