"""Start a job, wait for an event in it, and kill one of its processes."""

import json
import os
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.support.fork_server import real_pid
from tests.support.jobs import events, manager, only

LONG = {"dataset": "digits", "model": "softmax", "algorithm": "parameter_server", "aggregator": "median",
        "num_workers": 4, "f": 1, "steps": 100_000, "eval_interval": 1000, "batch_size": 8, "schedule": "paced"}


def start(spec: Path) -> dict[str, Any]:
    """Submit detached, and wait until it trains."""
    submitted = manager("submit", str(spec), "--json")
    assert submitted.returncode == 0, submitted.stdout + submitted.stderr
    job = only(submitted)
    wait_for(lambda: at_step(job) > 5)
    return job


def at_step(job: dict[str, Any]) -> int:
    metrics = Path(job["run_dir"]) / "ps" / "metrics.jsonl"
    return len(events(job["run_dir"], "step")) if metrics.exists() else 0


def wait_for(condition: Any, seconds: float = 150) -> None:
    """Poll until a condition holds. A costly one, such as a command, is followed by a pause as long as it took."""
    asked = time.monotonic()
    deadline = asked + seconds
    while not condition():
        now = time.monotonic()
        assert now < deadline, "timed out"
        time.sleep(min(max(now - asked, 0.1), 2.0))
        asked = time.monotonic()


def kill(job: dict[str, Any], process: str, number: int = signal.SIGKILL) -> None:
    os.kill(pid_of(job, process), number)


def kill_together(pids: list[int]) -> None:
    """Kill processes as a power cut does: all are suspended first, so that none can react to the death of another."""
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)


def pid_of(job: dict[str, Any], process: str) -> int:
    """The pid of the process itself, not of what stands for it."""
    return real_pid(json.loads((Path(job["run_dir"]) / process / "proc.json").read_text())["pid"])


def status(job: dict[str, Any]) -> dict[str, Any]:
    return only(manager("status", job["run_id"], "--json"))


def await_failure(job: dict[str, Any]) -> None:
    assert manager("wait", job["run_id"]).returncode == 100
