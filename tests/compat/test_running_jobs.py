"""Jobs, agents and queues that kuiper 0.3.0 started are still running when the user upgrades."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.agent import processes, protocol
from kuiper.cluster.hosts.agent import FOLDER
from tests.support.agents import RUN_ID, SLEEP, Case, series_of, sh
from tests.support.faults import wait_for
from tests.support.releases import assert_released_result

pytestmark = pytest.mark.parametrize("version", ["0.3.0"])


@pytest.fixture
def old_agent(home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Install the release from the copy that its stored runs keep, and yield the folder of its agent."""
    [package] = (home / "logs" / ".code").glob("*/kuiper")
    shutil.copytree(package, home / "checkout" / "kuiper")
    shutil.rmtree(home / "logs")
    monkeypatch.setenv("KUIPER_TEST", str(home))
    yield home / "checkout" / "kuiper" / "cluster" / "remote"
    assert not processes.sweep(lambda: processes.marked(KUIPER_TEST=str(home)), 0)


def submit_with_release(home: Path, name: str, **changes: Any) -> None:
    path = home / "specs" / f"{name}.yml"
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | changes))
    env = os.environ | {"PYTHONPATH": str(home / "checkout"), "PAUSED": str(home / "paused")}
    subprocess.run([sys.executable, "-m", "kuiper.cli", "submit", str(path)], env=env, check=True)


def owner_command(run_dir: Path) -> list[str]:
    pid = json.loads((run_dir / "ps" / "agent.lock").read_text())["pid"]
    return Path(f"/proc/{pid}/cmdline").read_text().split("\0")[2:4]


def states(command: Any, name: str) -> list[str]:
    return [job["state"] for job in command("list --all") if job["job_name"].startswith(name)]


def test_a_running_job_is_watched_stopped_and_resumed(version: str, home: Path, old_agent: Path, command: Any) -> None:
    submit_with_release(home, "synchronous")
    wait_for((home / "paused").exists)
    [run_dir] = (home / "logs" / "synchronous").iterdir()
    assert owner_command(run_dir) == [str(old_agent), "supervise"]
    shutil.rmtree(home / "checkout")

    [job] = command("status synchronous")
    assert (job["state"], job["processes"][0]["checkpoint"]) == ("RUNNING", 4)
    assert command("stop synchronous")[0]["state"] == "STOPPED"
    assert not processes.marked(KUIPER_RUN=run_dir.name)
    command("resume synchronous")
    command("wait synchronous")
    assert '"event": "resumed"' in (run_dir / "ps" / "metrics.jsonl").read_text()
    assert_released_result(version, run_dir)


def test_a_queued_study_is_watched_stopped_and_resumed(version: str, home: Path, old_agent: Path, command: Any) -> None:
    submit_with_release(home, "study", study={"parallel": 1}, setup_commands=['test -z "$PAUSED" || sleep 600'])
    run_dirs = sorted((home / "logs" / "study").glob("seed=*/*"))
    assert owner_command(run_dirs[1]) == [str(old_agent), "queue"]
    shutil.rmtree(home / "checkout")

    wait_for(lambda: sorted(states(command, "study")) == ["QUEUED", "RUNNING"])
    command("stop study")
    assert states(command, "study") == ["STOPPED"] * 2
    wait_for(lambda: not processes.marked(KUIPER_TEST=str(home)))  # the queue has ended too
    command("resume study")
    command("wait study")
    for run_dir in run_dirs:
        assert_released_result(version, run_dir)


def test_the_old_queue_serves_an_agent_that_was_upgraded_in_place(home: Path, old_agent: Path) -> None:
    program = [sys.executable, "-I", str(old_agent)]
    first, moved, added, refused = (Case(home / "runs" / "job" / name / "ps", f"{RUN_ID}-{name}", program) for name in "abcd")
    first.start(SLEEP)
    moved.start(SLEEP, series=series_of(moved, first))
    queue = moved.json("agent.lock")
    shutil.rmtree(old_agent)
    shutil.copytree(FOLDER, old_agent)

    assert added.start(sh("exit 7"), series=series_of(added, first)) == "ready"
    assert added.json("agent.lock") == queue
    assert added.agent("start", str(added.folder)).stdout == "already supervised\n"
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = {"address": "127.0.0.1", "host": "127.0.0.1", "ports": str(taken.getsockname()[1])}
        refused.start(SLEEP, series=series_of(refused, first), listen=listen)
        done = refused.agent("start", str(refused.folder))
    assert done.returncode == protocol.PORTS_TAKEN and "cannot listen: ports" in done.stderr
    answer = moved.agent("withdraw", str(moved.folder), str(first.folder)).stdout
    assert json.loads(answer) == {"withdrawn": [str(moved.folder)]}
    assert first.stop(grace=0).returncode == 0
    assert added.ended()["code"] == 7 and not (moved.folder / "proc.json").exists()
