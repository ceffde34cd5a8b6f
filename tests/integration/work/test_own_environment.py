"""A job imports its copy of the project, with the project's own environment."""

import json
import os
import shutil
from pathlib import Path

import pytest

from tests.support.faults import wait_for
from tests.support.jobs import manager, wait_over
from tests.support.own_folder import read_sum, repository
from tests.support.scripts import WAITS, curve, install_editable, log_of, output, project, submitted, write_files

SCORES = {"scores": ["acc {top_1}"]}
ONE = {"grid": {"seed": [1]}}
MAIN = "import sys, fedlib\nprint('prefix', sys.prefix)\nfedlib.main()"
COMMANDS = ["python main.py", ".venv/bin/python main.py", "train", ".venv/bin/train", "bash run.sh", "PYTHONPATH=. python main.py"]


def write_library(folder, score):
    write_files(folder, {"src/fedlib/__init__.py": f"def main():\n    print('acc', {score})\n"})


def install(folder, how):
    """Make .venv with the files that `pip install -e .` leaves for a `src` layout (a path) or a flat one (a finder)."""
    install_editable(folder / ".venv", folder / "src", ["fedlib"] * (how == "finder"))
    write_files(folder, {".venv/bin/train": f"#!{folder}/.venv/bin/python\n{MAIN}", "run.sh": "python main.py"})
    (folder / ".venv/bin/train").chmod(0o755)


@pytest.mark.parametrize("how", ["path", "finder"])
@pytest.mark.parametrize("command", COMMANDS)
def test_an_edit_of_an_editable_project_reruns_its_study(tmp_path, monkeypatch, command, how):
    folder = tmp_path / "project"
    spec = project(folder, MAIN, SCORES | {"command": command}, study=ONE)
    install(folder, how)
    if not command.startswith(".venv"):
        monkeypatch.setenv("PATH", f"{folder}/.venv/bin:{os.environ['PATH']}")
    for score in (53, 73):
        write_library(folder, score)
        [job] = submitted(spec)
        assert curve(job) == {1: score}
    python = None if command == "bash run.sh" else f"{folder}/.venv/bin/python"
    assert json.loads(Path(job["run_dir"], "environment.json").read_text())["executable"] == python
    assert not Path(job["run_dir"], "work").exists() and (folder / ".venv/pyvenv.cfg").exists()


def test_a_queued_job_does_not_see_an_edit(tmp_path):
    folder, gate = tmp_path / "project", tmp_path / "gate"
    source = f"{WAITS}\nprint('waiting')\nwait_for({str(gate)!r})\n{MAIN}"
    spec = project(folder, source, SCORES | {"command": ".venv/bin/python main.py"}, study={"parallel": 1, "grid": {"seed": [1, 2]}})
    install(folder, "path")
    write_library(folder, 53)
    jobs = json.loads(manager("submit", str(spec), "--json").stdout)
    wait_for(lambda: "waiting" in output("logs", "job"))
    write_library(folder, 73)
    gate.touch()
    assert wait_over("job") == 0 and [curve(job) for job in jobs] == [{1: 53}] * 2


def test_the_environments_own_sitecustomize_still_runs(tmp_path):
    spec = project(tmp_path, "import builtins; print('acc', builtins.SCORE)", SCORES | {"command": ".venv/bin/python main.py"})
    install(tmp_path, "path")
    write_files(tmp_path, {"lib/sitecustomize.py": "import builtins; builtins.SCORE = 7"})
    assert curve(*submitted(spec, "-o", "setup_commands=[export PYTHONPATH=lib]")) == {1: 7}


def test_an_environment_that_a_job_builds_is_neither_kept_nor_advised_as_data(tmp_path):
    source = "import os\nos.mkdir('.venv')\nopen('.venv/pyvenv.cfg', 'w')\nopen('.venv/lib.so', 'wb').write(bytes(2 << 20))\nprint('acc 1')"
    assert "data:" not in output("submit", project(tmp_path, source, SCORES, study={"grid": {"seed": [1, 2]}}), "--follow")
    assert not list(tmp_path.rglob("pyvenv.cfg"))


@pytest.mark.skipif(not shutil.which("uv"), reason="needs uv")
def test_uv_run_uses_the_environment_of_the_project_and_does_not_sync_it(tmp_path, monkeypatch):
    monkeypatch.setenv("UV_OFFLINE", "1")
    folder = tmp_path / "project"
    spec = project(folder, MAIN, SCORES | {"command": "uv run main.py"})
    write_files(folder, {"pyproject.toml": "[project]\nname = 'a'\nversion = '0'\ndependencies = ['cannot-be-installed']\n"})
    install(folder, "path")
    write_library(folder, 53)
    [job] = submitted(spec)
    assert curve(job) == {1: 53} and "/.venv\n" in log_of(job)
    assert json.loads(Path(job["run_dir"], "environment.json").read_text())["executable"] == f"{folder}/.venv/bin/python"


def test_a_training_job_imports_the_copy_of_a_package_that_is_installed_from_its_folder(tmp_path):
    spec = repository(tmp_path, {"reads": ["n"]}, setup_commands=[f"export PYTHONPATH=$PYTHONPATH:{tmp_path}/src"])
    write_files(tmp_path, {"src/fedlib.py": "open('n', 'w').write(str(int('/work/project/' in __file__)))"})
    with open(tmp_path / "mine.py", "a") as file:
        file.write("import importlib; importlib.import_module('fedlib')\n")
    assert read_sum(*submitted(spec)) == 1
