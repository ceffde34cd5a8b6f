"""The script runs of a moved or copied project are read, reused and run again in the new place."""

import shutil
from pathlib import Path

import pytest

import kuiper
from tests.support.artifacts import says
from tests.support.script_project import by_name, curves, make_checkout, write_script_spec

STUDY = {"grid": {"seed": [1, 2]}}
READ = {"flags": {"seed": "${seed}", "read": ["data/n.txt", "../../shared/m.txt"]}}
DATA = ["data", "../../shared"]


def copied(old, new):
    shutil.copytree(old, new, symlinks=True)


@pytest.fixture(params=["elsewhere", "in_home"])
def old(request, tmp_path, monkeypatch):
    """A folder with a checkout, and with data both in it and beside it. Records abbreviate paths in the home folder."""
    if request.param == "in_home":
        monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(make_checkout(tmp_path / "old" / "paper"))
    for name in READ["flags"]["read"]:
        Path(name).parent.mkdir()
        Path(name).write_text("1")
    return tmp_path / "old"


def relocated(old, relocate, monkeypatch):
    new = old.parent / "deeper" / "new"
    new.parent.mkdir()
    relocate(old, new)
    (new / "paper").rename(new / "renamed")
    monkeypatch.chdir(new / "renamed" / "exp")
    return new


def report():
    done = says("report", "st", "--table")
    return done.stdout + done.stderr


@pytest.mark.parametrize("relocate", [shutil.move, copied])
def test_finished_runs_are_reused_until_their_code_changes(old, relocate, monkeypatch):
    before, table = curves("submit", write_script_spec("st", READ, study=STUDY, data=DATA)), report()
    relocated(old, relocate, monkeypatch)
    if old.exists():
        (old / "paper/lib/scale.py").write_text("SCALE = 9\n")
    Path("../lib/unread.py").write_text("NOTE = 1\n")
    assert report() == table and "changed" not in table
    assert curves("submit", "st.yml") == before

    doubled = curves("submit", write_script_spec("st", READ | {"scores": ["Round {step} acc {top_1*2}"]}, study=STUDY, data=DATA))
    assert doubled == {run: [2 * value for value in curve] for run, curve in before.items()}
    assert "changed" not in report() and not any(run.caveats for run in kuiper.load("st"))
    assert curves("submit", "st.yml") == doubled

    Path("../lib/scale.py").write_text("SCALE = 3\n")
    assert "lib/scale.py" in report()
    assert curves("submit", "st.yml").keys().isdisjoint(before)


@pytest.mark.parametrize("relocate", [shutil.move, copied])
@pytest.mark.parametrize("command", ["resume", "retry"])
def test_a_failed_run_begins_again_with_the_new_data(old, relocate, command, monkeypatch):
    Path("data/n.txt").write_text("no number")
    says("submit", write_script_spec("st", READ, data=DATA), "--follow", code=100)
    new = relocated(old, relocate, monkeypatch)
    Path("data/n.txt").write_text("20")
    (new / "shared/m.txt").write_text("30")
    again = curves(command, "st")
    assert [int(value) for value in by_name(again)["st"]] == [62, 64]
    assert old.exists() == (relocate is copied)
    assert "changed" not in report() and not kuiper.load("st")[0].caveats
    assert curves("submit", "st.yml", "--needed") == again
    Path("../lib/scale.py").write_text("SCALE = 3\n")
    assert "lib/scale.py" in report()


def test_the_folder_of_the_spec_is_renamed_within_its_checkout(tmp_path, monkeypatch):
    folder = make_checkout(tmp_path / "paper")
    monkeypatch.chdir(folder)
    curves("submit", write_script_spec("st"))
    table = report()
    monkeypatch.chdir(folder.rename(folder.with_name("other")))
    assert report() == table
    Path("main.py").write_text("print(1)\n")
    assert "main.py" in report()
