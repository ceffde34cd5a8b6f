"""The launcher of docs/slurm.md#other-schedulers, word for word, on the scheduler that it is for."""

import re
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from tests.integration import toy_scheduler
from tests.support import fork_server
from tests.support.faults import wait_for
from tests.support.forking import begin
from tests.support.jobs import PACED, PYTHON, manager, only, own_choice, share_code
from tests.support.pages import blocks


@pytest.fixture
def own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The files of the page, and the scheduler, with its command on PATH."""
    for _, text in blocks("docs/slurm.md"):
        if named := re.match(r"# (own/\S+)\n", text):
            (tmp_path / named[1]).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / named[1]).write_text(text)
    command = tmp_path / "bin" / "toy"
    command.parent.mkdir()
    command.write_text(f'#!/bin/sh\nexec {sys.executable} -I {toy_scheduler.__file__} "$@"\n')
    command.chmod(0o755)
    monkeypatch.setenv("PATH", str(command.parent), prepend=":")
    monkeypatch.setenv("TOY_SOCKET", str(tmp_path / "toy"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv(PYTHON, str(fork_server.python()))
    monkeypatch.chdir(tmp_path)
    share_code(tmp_path / "logs")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "toy"))
        listener.listen()
        scheduler = begin(toy_scheduler.serve, listener)
    yield tmp_path / "own"
    scheduler.kill()
    scheduler.join()


def status(name: str) -> dict[str, Any]:
    return only(manager("status", name, "--json"))


def test_the_verbs_with_a_launcher_of_ones_own(own: Path) -> None:
    assert len((own / "toy_launcher.py").read_text().splitlines()) <= 150
    own_choice(own, "schedule", "paced", PACED)
    long = ["-o", "job_name=long", "-o", "steps=1000000", "-o", "schedule=paced", "-o", "allow=[toy_launcher, paced]", "-o", "checkpoint_interval=5"]
    submitted = manager("submit", "own/toy.yml", *long)
    assert submitted.returncode == 0, submitted.stderr
    wait_for(lambda: (status("long")["processes"][0]["checkpoint"] or 0) >= 5)
    assert manager("submit", "own/toy.yml").returncode == 0
    assert status("toy")["state"] == "QUEUED" and status("toy")["reason"] == "in toy's queue: not enough slots"
    assert "training begins" in manager("logs", "long").stdout

    assert manager("stop", "long").returncode == 0
    assert [process["state"] for process in status("long")["processes"]] == ["STOPPED"] * 3
    assert not processes.marked(KUIPER_RUN=status("long")["run_id"])
    assert manager("wait", "toy").returncode == 0 and manager("collect", "toy").returncode == 0

    before = status("long")["processes"][0]["checkpoint"]
    assert manager("resume", "long").returncode == 0
    wait_for(lambda: status("long")["processes"][0]["checkpoint"] > before)
    assert manager("stop", "long").returncode == 0 and status("long")["state"] == "STOPPED"
