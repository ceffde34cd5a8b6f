"""The folder agent/ under a real Python 3.8, the oldest that hosts may have, from its way there to the end of a job."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kuiper.cluster.hosts import agent
from tests.support.agents import RUN_ID, SLEEP, Case, series_of, sh

VERSION = "3.8"


def _pyenv() -> list[Path]:
    """Where pyenv may keep its pythons."""
    roots = [os.environ.get("PYENV_ROOT", ""), str(Path.home() / ".pyenv")]
    if shutil.which("pyenv"):
        roots.append(subprocess.run(["pyenv", "root"], capture_output=True, text=True, check=False).stdout.strip())
    return [Path(root) / "versions" for root in roots if root]


def _old_python() -> str | None:
    found = [str(path) for folder in _pyenv() for path in sorted(folder.glob(f"{VERSION}.*/bin/python"))]
    candidates = [*found, shutil.which(f"python{VERSION}")]
    asks = "import ctypes, sys; print('%d.%d' % sys.version_info[:2])"
    for path in filter(None, candidates):
        done = subprocess.run([path, "-c", asks], capture_output=True, text=True, check=False)
        if done.stdout.strip() == VERSION:
            return path
    return None


@pytest.fixture(scope="module")
def python() -> str:
    found = _old_python()
    if found is None:
        pytest.skip(f"this machine has no Python {VERSION}: neither python{VERSION} on PATH nor one of pyenv's")
    return found


@pytest.fixture(params=[VERSION, "this"])
def program(request: pytest.FixtureRequest, tmp_path: Path) -> list[str]:
    """The folder, brought as it is to a host, under a hostile name."""
    python = request.getfixturevalue("python") if request.param == VERSION else sys.executable
    folder = tmp_path / "agents; $(touch hacked)" / agent.digest()
    words = [python, "-I", *agent.carried(["install", str(folder)])]
    senders = [subprocess.Popen(words, cwd=tmp_path) for _ in range(4)]  # at once, as four submits would
    assert [each.wait(60) for each in senders] == [0] * 4
    assert {path.name: path.read_text() for path in folder.glob("*.py")} == agent.sources()
    assert not list(folder.glob(".*"))
    return [python, "-I", str(folder)]


def test_a_job_and_one_behind_it(program: list[str], tmp_path: Path) -> None:
    case, queued, stopped = (Case(tmp_path / "runs" / "job" / name / "ps", f"{RUN_ID}-{name}", program) for name in "abc")
    case.start(SLEEP, retry=1, setup_commands=["export A=b"])
    listen = {"address": "127.0.0.1", "host": "127.0.0.1", "ports": None}
    queued.start(sh("echo $KUIPER_LISTENER; exit 3"), series=series_of(queued, case), listen=listen)
    stopped.start(SLEEP, series=series_of(stopped, case, queued))
    assert case.look()["alive"] and queued.look()["after"] == str(case.folder.parent) and queued.json("endpoint.json")["port"]
    assert json.loads(stopped.stop().stdout) == {"left": []} and stopped.json("exit.json")["reason"] == "stopped"
    assert json.loads(case.stop(grace=0).stdout) == {"left": []}
    assert queued.ended()["code"] == 3 and queued.log.strip().isdigit()
    digests = json.loads(queued.agent("digest", str(queued.folder)).stdout)[str(queued.folder)]
    assert {"endpoint.json", "exit.json", "log", "proc.json"} <= digests.keys() and "agent.json" not in digests
    assert queued.agent("renew", queued.run_id, str(queued.folder)).returncode == 0
    assert not (queued.folder / "exit.json").exists()


def test_what_is_asked_of_a_host(program: list[str], tmp_path: Path) -> None:
    def asked(*words: str) -> dict:
        by_folder = subprocess.run([*program, *words], capture_output=True, text=True, timeout=60)
        as_text = subprocess.run([program[0], *agent.carried(words)], capture_output=True, text=True, timeout=60,
                                 cwd=tmp_path)
        assert by_folder.returncode == as_text.returncode == 0, by_folder.stderr + as_text.stderr
        assert by_folder.stdout[:9] == as_text.stdout[:9]
        value = json.loads(as_text.stdout)
        assert isinstance(value, dict)
        return value

    (tmp_path / "json.py").write_text("raise SystemExit('imported from where one happens to be')")
    (tmp_path / "data.npz").write_bytes(b"data")
    questions = json.dumps({"modules": [], "code": "", "pythons": [], "snapshot": "", "system": False, "job": "job"})
    facts = asked("survey", questions, program[0], str(tmp_path), "quick", "data.npz", "nothing")
    assert facts["there"] == ["data.npz"] and facts["base"] == str(tmp_path) and facts["free"] > 0
    order = {"given": str(tmp_path), "default": "", "files": ["data.npz"], "suffixes": [], "compare": True, "seconds": 60}
    assert asked("datasets", json.dumps(order))["bytes"] == 4
    (tmp_path / "code" / "digest").mkdir(parents=True)
    assert list(asked("inventory", str(tmp_path / "code"), str(tmp_path / "runs"))["code"]) == [
        str(tmp_path / "code" / "digest")]
    trial = subprocess.run([*program, "trial", "20", *sh("echo tried; exit 5")], capture_output=True, timeout=60)
    assert (trial.returncode, trial.stdout) == (5, b"tried\n")
    unknown = subprocess.run([*program, "nothing"], capture_output=True, timeout=60)
    assert unknown.returncode == 2
