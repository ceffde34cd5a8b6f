"""Runs of shell commands under a real agent."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from kuiper.agent import files, processes
from kuiper.cluster.hosts.agent import FOLDER

AGENT = [sys.executable, "-I", str(FOLDER)]
"""The folder agent/, as a program."""
SLEEP = ["sleep", "600"]
LONG = f"987.{os.getpid()}"
"""Seconds that only processes of these tests sleep for."""
RUN_ID = f"20260101-000000-{os.getpid()}"  # others may run these tests on this machine, too


class Case:
    """One process's folder, as the launcher would make it."""

    def __init__(self, folder: Path, run_id: str = RUN_ID, program: list[str] = AGENT) -> None:
        self.folder, self.run_id, self.program = folder, run_id, program
        folder.mkdir(parents=True)

    def start(self, argv: list[str], **plan: Any) -> str:
        order = {"run_id": self.run_id, "process": self.folder.name, "argv": argv, "grace": 5, **plan}
        (self.folder / "agent.json").write_text(json.dumps(order))
        return self.agent("start", str(self.folder)).stdout.strip()

    def agent(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self.program, *arguments], capture_output=True, text=True, timeout=60)

    def stop(self, grace: float = 5) -> subprocess.CompletedProcess[str]:
        return self.agent("stop", self.run_id, str(grace), str(self.folder))

    def look(self) -> dict[str, Any]:
        report = json.loads(self.agent("look", str(self.folder)).stdout)
        facts: dict[str, Any] = report["folders"][str(self.folder)]
        return facts

    def json(self, name: str) -> dict[str, Any]:
        value = files.read(str(self.folder / name))
        assert value is not None, f"no {name}"
        return value

    def ended(self) -> dict[str, Any]:
        until(lambda: (self.folder / "exit.json").exists() and not processes.alive(self.json("agent.lock")))
        return self.json("exit.json")

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()


def until(true: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not true():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.02)


def sh(script: str) -> list[str]:
    return ["sh", "-c", script]


def series_of(last: Case, *before: Case | Path) -> dict[str, Any]:
    """What agent.json says of a run that takes turns with those before it."""
    runs = [one.folder.parent if isinstance(one, Case) else one for one in (*before, last)]
    file = last.folder.parent / "series.json"
    file.write_text(json.dumps({"at_once": 1, "runs": list(map(str, runs))}))
    return {"file": str(file), "position": len(before)}


def sleepers() -> list[dict[str, Any]]:
    """Processes that sleep for LONG."""
    words = f"sleep\0{LONG}\0".encode()
    found = (pid for pid in processes.pids() if Path(f"/proc/{pid}/cmdline").exists())
    return [who for pid in found if _cmdline(pid) == words and (who := processes.identity(pid))]


def _cmdline(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""
