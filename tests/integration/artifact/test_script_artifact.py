"""The artifact of a script has the files that its runs read, hides its author, and executes nothing without consent."""

import shlex
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.artifact.aliases import Aliases
from kuiper.errors import SpecError
from kuiper.results.caveats import CaveatWarning
from tests.support.artifacts import contents, says, traces, unpacked, written
from tests.support.script_project import GRID, SCRIPT, by_name, curves, make_checkout, write_script_spec


@pytest.fixture
def author(tmp_path, monkeypatch):
    """The spec's folder in a checkout below a folder with the word `marker`."""
    folder = make_checkout(tmp_path / "home-marker" / "paper")
    monkeypatch.chdir(folder)
    return folder


def opened(archive, tmp_path, monkeypatch):
    """Remove the author's files, unpack an archive, and continue in the folder of its spec."""
    shutil.rmtree(tmp_path / "home-marker")
    top = unpacked(archive, tmp_path / "reviewer", monkeypatch)
    monkeypatch.chdir(top / "exp")
    return top


def follow_readme(top):
    """Run the commands of a README, and return the curves of those that submit."""
    found = {}
    for program, *words in (shlex.split(line) for line in (top / "README.md").read_text().splitlines() if line.startswith(("    kuiper", "    chmod"))):
        if program == "chmod":
            subprocess.run([program, *words], check=True)
        elif words[0] == "submit":
            found |= curves(*words)
        else:
            says(*words)
    return found


def test_a_stranger_reads_a_study_and_runs_it_again(author, tmp_path, monkeypatch):
    flags = {"seed": "${seed}", "out": f"{tmp_path}/home-marker/run${{seed}}", "lib": "../lib"}
    script = {"command": f"CACHE={tmp_path}/home-marker/cache {sys.executable} main.py", "flags": flags}
    theirs = curves("submit", write_script_spec("paper", script, study=GRID, setup_commands=["export SITE=setup-marker"]))
    table, archive = says("report", "paper", "--table").stdout, tmp_path / "paper.zip"
    said = written("paper", archive)
    assert (said["runs"], said["findings"], said["warnings"], said["left_out"]) == (4, [], [], ["inputs/input-1"])  # the folder of `out`
    assert said["included"] == ["../lib/base", "../lib/scale.py", "main.py", "paper.yml"]
    assert traces(archive, ["marker", str(tmp_path), sys.prefix]) == []
    with zipfile.ZipFile(archive) as zipped:
        assert [each.filename for each in zipped.infolist() if each.external_attr >> 16 == 0o100755] == ["paper/lib/base"]
    assert b"replay" not in contents(archive)["README.md"] and b"--from-step" not in contents(archive)["README.md"]

    top = opened(archive, tmp_path, monkeypatch)
    assert says("report", "paper", "--table").stdout == table
    for words in ("status paper", "list --all", "show paper/lr=1,seed=1", "report paper"):
        assert not says(*words.split()).stderr
    ours = follow_readme(top)
    assert by_name(ours) == by_name(theirs) and ours.keys().isdisjoint(theirs)


def test_nothing_is_executed_without_consent(author, tmp_path, monkeypatch):
    theirs = curves("submit", write_script_spec("one"))
    written("one", tmp_path / "one.zip")
    top = opened(tmp_path / "one.zip", tmp_path, monkeypatch)
    (top / "lib/base").chmod(0o755)
    monkeypatch.setenv("EXECUTED", str(tmp_path / "executed"))
    for words in ("submit one.yml", "submit one.yml --allow main", "run one.yml", "retry one", "resume one", "check one.yml", "plan one.yml"):
        assert "--allow script" in says(*words.split(), code=3).stderr, words
    assert "retry" in says("resume", "one", "--allow", "script", code=5).stderr
    says("run", "one", "--from-step", "0", "--allow", "script", code=2)
    for call in (kuiper.submit, kuiper.simulate):
        for spec in ("one.yml", yaml.safe_load(Path("one.yml").read_text())):
            with pytest.raises(SpecError, match="artifact"):
                call(spec)
    assert not (tmp_path / "executed").exists()
    assert by_name(curves("retry", "one", "--allow", "script")) == by_name(theirs) and (tmp_path / "executed").exists()
    assert "Round 2" in says("run", "one.yml", "--allow", "script").stdout


def test_private_files_and_data_are_named_and_left_out(author, tmp_path, monkeypatch):
    shared, key = tmp_path / "home-marker" / "shared", tmp_path / "home-marker" / "key.json"
    for path in (author / "data/n.txt", author / "split.txt", shared / "m.txt", key):
        path.parent.mkdir(exist_ok=True)
        path.write_text("0000003")
    (author / "unread.txt").write_text("private-marker")
    (author / ".gitignore").write_text("split.txt")
    read = ["data/n.txt", "split.txt", str(shared / "m.txt"), str(key)]
    theirs = curves("submit", write_script_spec("one", {"flags": {"read": read}}, data=["data", str(shared)]))
    said = written("one", tmp_path / "one.zip")
    assert said["left_out"] == ["data", "inputs/input-1", "inputs/input-1/m.txt", "inputs/input-2/key.json", "split.txt"]
    assert len(said["warnings"]) == 1 and "split.txt" in said["warnings"][0]
    assert traces(tmp_path / "one.zip", ["marker", str(tmp_path), "unread"]) == []
    assert b"0000003" not in contents(tmp_path / "one.zip").values()

    top = opened(tmp_path / "one.zip", tmp_path, monkeypatch)
    for name in ("data/n.txt", *said["left_out"][2:]):
        assert name.removesuffix("/n.txt") in (top / "README.md").read_text()
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text("3")
    assert by_name(follow_readme(top)) == by_name(theirs)


def test_edited_scores_are_published_without_the_lines_of_a_caveat(author, tmp_path, monkeypatch):
    curves("submit", write_script_spec("one"))
    scores = ["acc {top_1}", "{step} acc", "acc {own}", "loss {own} in", "never {loss}"]
    theirs = curves("submit", write_script_spec("one", {"scores": scores}))
    assert str(tmp_path)[:12] in says("status", "one", "--json").stdout.partition("doubtful scores")[2].partition("\n")[0]
    assert written("one", tmp_path / "one.zip")["warnings"] == []
    assert traces(tmp_path / "one.zip", ["marker", str(tmp_path)[:12], "Round 1"]) == []
    top = opened(tmp_path / "one.zip", tmp_path, monkeypatch)
    with pytest.warns(CaveatWarning):
        doubts = kuiper.load("one")[0].caveats["doubtful scores"]
    assert "different values in most rounds" in doubts and "never {loss}" in doubts
    assert by_name(follow_readme(top)) == by_name(theirs)


def test_an_edit_after_the_runs_is_reported_on_both_sides(author, tmp_path, monkeypatch):
    curves("submit", write_script_spec("one"))
    (author.parent / "lib/scale.py").write_text("SCALE = 3\n")
    [warning] = written("one", tmp_path / "one.zip")["warnings"]
    assert "lib/scale.py" in warning and contents(tmp_path / "one.zip")["lib/scale.py"] == b"SCALE = 2\n"
    top = opened(tmp_path / "one.zip", tmp_path, monkeypatch)
    assert "scale.py" not in says("report", "one", "--table").stdout
    (top / "lib/scale.py").write_text("SCALE = 4\n")
    assert "lib/scale.py" in says("report", "one", "--table").stdout


def test_a_script_and_a_training_job_share_an_archive(author, tmp_path, monkeypatch):
    (author / "mine.py").write_text("def mean(updates, f):\n    return updates.mean(0)\n")
    subprocess.run(["git", "add", "mine.py"], check=True)
    conf = {"algorithm": "parameter_server", "model": "softmax", "dataset": "iris", "num_workers": 2, "steps": 2, "aggregator": {"_target_": "mine.mean"}}
    Path("ours.yml").write_text(yaml.safe_dump({"job_name": "ours", "mode": "simulate", "allow": ["mine"], "job_conf": conf}))
    theirs = curves("submit", "ours.yml") | curves("submit", write_script_spec("baseline"))
    table = says("report", "ours", "baseline", "--table").stdout
    says("collect", "ours", "baseline", "--artifact", str(tmp_path / "both.zip"))
    assert traces(tmp_path / "both.zip", ["marker", str(tmp_path)]) == []
    top = opened(tmp_path / "both.zip", tmp_path, monkeypatch)
    assert says("report", "ours", "baseline", "--table").stdout == table
    assert "run baseline" not in (top / "README.md").read_text()
    says("submit", "baseline.yml", "--allow", "mine", code=3)
    says("submit", "ours.yml", "--allow", "script", code=3)
    assert by_name(follow_readme(top)) == by_name(theirs)


def test_several_processes_of_a_project_without_git(tmp_path, monkeypatch):
    (tmp_path / "home-marker").mkdir()
    monkeypatch.chdir(tmp_path / "home-marker")
    Path("main.py").write_text("import os\nprint('Round 1 acc', 10 * int(os.environ['WORLD_SIZE']))\n")
    theirs = curves("submit", write_script_spec("group", SCRIPT, ps_ip="localhost", worker_ips=["localhost:2"]))
    assert written("group", tmp_path / "group.zip")["included"] == ["group.yml", "main.py"]
    assert traces(tmp_path / "group.zip", ["marker", str(tmp_path)]) == []
    top = unpacked(tmp_path / "group.zip", tmp_path / "reviewer", monkeypatch)
    assert by_name(follow_readme(top)) == by_name(theirs) == {"group": [30]}


COMMANDS = {
    "/home/ann/env/bin/python /project/main.py": "python main.py",
    "A=/home/ann/a:/home/ann/b run --out=~/out,$HOME/more": "A=inputs/input-1:inputs/input-2 run --out=inputs/input-3,inputs/input-4",
    "run '/home/ann lee/x' /home/ann\\ lee/y": "run 'inputs/input-1' inputs/input-2",
    "run /home/ann/lr${script.flags.lr}/out ${HOME}/x/": "run inputs/input-1/lr${script.flags.lr}/out inputs/input-2/",
    "run --init file:///home/ann/store": "run --init file://inputs/input-1",
    "run ../lib a/b / --log /dev/null tcp://$MASTER_ADDR:1 ~key": None,
}


@pytest.mark.parametrize("command", COMMANDS)
def test_the_paths_in_a_command_get_aliases(command):
    pattern = ["{step} /epoch"]
    script = Aliases(Path("/project")).of_script({"command": command, "scores": pattern})
    assert script == {"command": COMMANDS[command] or command, "scores": pattern}


STUDIES = {
    "search": lambda _: {"search": {"space": {"script.flags.lr": {"log": [0.1, 3]}}, "trials": 2}},
    "commands": lambda home: {"grid": {"script.command": ["python main.py", f"python main.py --lr 2 --out {home}/out"]}},
    "paths": lambda home: {"grid": {"script.flags.out": [f"{home}/first/out", f"{home}/second/out"]}},
}


@pytest.mark.parametrize("name", STUDIES)
def test_other_studies_hide_their_paths_and_give_the_same_numbers(name, author, tmp_path, monkeypatch):
    script = {"scores": ["Round {step} acc {top_1}", "acc {validation_top_1}"]}
    theirs = curves("submit", write_script_spec("paper", script, study=STUDIES[name](tmp_path / "home-marker")))
    assert written("paper", tmp_path / "paper.zip")["findings"] == []
    assert traces(tmp_path / "paper.zip", ["marker", str(tmp_path), tmp_path.name]) == []
    top = opened(tmp_path / "paper.zip", tmp_path, monkeypatch)
    assert sorted(follow_readme(top).values()) == sorted(theirs.values())
