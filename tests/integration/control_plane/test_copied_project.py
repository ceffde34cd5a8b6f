"""Runs continue in a copy of their project, and know the code that they used."""

import importlib.util
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

import kuiper
from kuiper.api.in_process import job as in_process
from kuiper.cluster.prepare import code
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.prepare.used_code import stale_notes
from kuiper.cluster.study.finding import Need
from kuiper.cluster.study.reuse import search
from kuiper.config.load import load
from tests.support.jobs import manager
from tests.support.projects import CONF, files_in, method, new_project, says


def reason(*overrides: str) -> str:
    """Return why the job of conf.yml would run again; "" if it would not."""
    [found] = search(composed(load(Path("conf.yml"), overrides), True))
    assert (found.need is Need.DONE) == (not found.because)
    return found.because


def test_every_command_acts_on_the_copy_and_its_data(tmp_path: Path) -> None:
    original = new_project(tmp_path / "a", log_path="out/runs", job_conf=CONF | {"dataset": {"npz": {"path": "d.npz"}}})
    os.chdir(original)
    x, y = np.random.default_rng(0).random((40, 3), np.float32), np.arange(40) % 2
    np.savez("d.npz", x_train=x[:30], y_train=y[:30], x_test=x[30:], y_test=y[30:])
    [first] = says("submit conf.yml --follow")
    says("submit conf.yml --follow -o steps=6 -o job_name=long")
    os.chdir(shutil.copytree(original, tmp_path / "b", symlinks=True))
    (original / "d.npz").write_text("edited after the copy")
    (original / "mine.py").write_text(method(-1))
    before = files_in(original)

    assert reason() == "" and len(says("list --all")) == 4
    assert manager("run", "s", "--from-step", "2").stdout.startswith("all 1 digests equal")
    [fork] = says("fork s -o steps=6 --follow")
    [resumed] = says(f"resume {first['run_id']} -o steps=6 --follow")
    expected = kuiper.load("long")[0].loss
    [again] = says("retry long --follow")
    for job in (fork, resumed, again):
        assert Path(job["run_dir"]).is_relative_to(tmp_path / "b") and kuiper.load(job["run_dir"])[0].loss == expected
    assert files_in(original) == before

    shutil.rmtree("out/runs/long")
    (tmp_path / "b").rename(tmp_path / "c")
    assert reason("steps=6") == ""


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_only_what_a_run_used_makes_it_run_again(tmp_path: Path) -> None:
    os.chdir(new_project(tmp_path / "a"))
    Path("mine.py").write_text("from pathlib import Path\n" + method("int(Path(__file__).with_suffix('.txt').read_text())"))
    Path("mine.txt").write_text("1")
    Path("figures.py").write_text("'figure.pdf', 'mine.txt'")
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for words in (["init", "-q"], ["add", "."], ["commit", "-qm", "Begin"]):
        subprocess.run([*git, *words], check=True)
    [job] = says("submit conf.yml --follow")
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], text=True).strip()
    assert json.loads(Path(job["run_dir"], "code.json").read_text())["project_git"] == {"commit": commit, "modified": False}

    Path("figure.pdf").touch(), Path("baseline.py").touch()
    assert reason("allow=[mine, baseline]") == ""
    assert reason("setup_commands=[date]") == "setup_commands"
    assert reason("on_failure.retry=2") == "on_failure.retry"
    Path("mine.txt").write_text("2")
    assert reason() == "spec/mine.txt (changed)"
    for words in (["report", "s", "--table", "-o", "t.md"], ["plot", "s"]):
        done = manager(*words)
        assert (done.stdout + done.stderr).count("Code has changed since the run used it: mine.txt.") == 1


@pytest.mark.parametrize("is_copied", [True, False])
def test_an_editable_package_is_tracked(is_copied: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    os.chdir(new_project(tmp_path / "a"))
    name = f"lab_{is_copied}"
    module = tmp_path / "src" / name / "__init__.py"
    module.parent.mkdir(parents=True)
    head = "" if is_copied else "HERE = __file__\n"
    module.write_text(head + method(1))
    Path("mine.py").write_text(f"import {name}\ndef rule(gradients, f): return {name}.rule(gradients, f)\n")
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path / "src")])  # as the .pth file of `pip install -e` does
    importlib.import_module(name)  # as an earlier cell of a notebook may have
    job = in_process.stage(load(Path("conf.yml")))
    in_process.run(job, Path.cwd(), quiet=True)
    assert any(Path("logs").glob(f".code/*/{name}/__init__.py")) == is_copied

    module.write_text(f"# a comment\n{head}{method(1)}")
    Path("unrelated.py").touch()
    assert reason() == "" and not stale_notes([job.run_dir])
    module.write_text(head + method(-1))
    assert reason() == f"{name}/__init__.py (changed)"
    assert list(map(str, stale_notes([job.run_dir]))) == [f"Code has changed since the run used it: {name}/__init__.py."]


def test_settings_that_the_users_code_reads_by_an_absolute_path_are_tracked(tmp_path: Path) -> None:
    os.chdir(new_project(tmp_path / "a"))
    (settings := tmp_path / "settings.json").write_text("1")
    Path("mine.py").write_text(f"import json\nSIGN = json.load(open({str(settings)!r}))\n" + method("SIGN"))
    [job] = says("submit conf.yml --follow")
    assert reason() == ""
    settings.write_text("-1")
    assert reason() == "settings.json (changed)"
    assert list(map(str, stale_notes([Path(job["run_dir"])]))) == ["Code has changed since the run used it: settings.json."]


def test_an_extension_and_a_module_that_becomes_a_package_are_tracked(tmp_path: Path) -> None:
    os.chdir(new_project(tmp_path / "a"))
    (lib := tmp_path / "lib").mkdir()
    extension = Path(shutil.copy(importlib.util.find_spec("markupsafe._speedups").origin, lib))
    (lib / "helper.py").write_text("SIGN = 1")
    head = f"import sys\nsys.path.append({str(lib)!r})\nimport _speedups, helper\n"
    Path("mine.py").write_text(head + method("helper.SIGN"))
    says("submit conf.yml --follow")
    assert reason() == ""
    extension.write_bytes((built := extension.read_bytes()) + b"\0")
    assert reason() == f"{extension.name} (changed)"
    extension.write_bytes(built)
    (lib / "helper").mkdir()
    (lib / "helper.py").rename(lib / "helper" / "__init__.py")
    assert reason() == ""
    (lib / "helper" / "__init__.py").write_text("SIGN = -1")
    assert reason() == "helper.py (changed)"


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_no_commit_is_recorded_that_may_not_be_the_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for words in (["init", "-q"], ["commit", "--allow-empty", "-qm", "Begin"]):
        subprocess.run([*git, *words], check=True)
    (installed := tmp_path / ".venv" / "site-packages" / "kuiper").mkdir(parents=True)
    monkeypatch.setattr(code, "PACKAGE", installed)
    assert code.state(installed)["modified"] is False and code.pack().record["git"] is None
    (tmp_path / ".git" / "index").write_text("damaged")
    assert code.state(installed)["modified"] is True


def test_init_keeps_logs_out_of_git_and_other_rules_in_place() -> None:
    Path(".gitignore").write_text("*.pdf")
    says("init first.yml"), says("init second.yml")
    assert Path(".gitignore").read_text() == "*.pdf\nlogs/\n"
