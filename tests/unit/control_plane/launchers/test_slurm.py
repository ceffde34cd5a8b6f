"""What Slurm's commands print, and what that means for a process on another machine."""

import json
import math
import re
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kuiper.agent import folders
from kuiper.agent import slurm as script
from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.hosts.host import Result
from kuiper.cluster.launchers import batch
from kuiper.cluster.launchers.slurm import Slurm
from kuiper.cluster.launchers.slurm_commands import (
    Entry,
    Partition,
    check_partitions,
    is_among,
    jobs,
    parsed,
    partitions,
    recorded,
)
from kuiper.cluster.runs.states import State, process_status
from kuiper.errors import HostError
from tests.cluster.record_slurm import DAY, NAMES, RECORDS, command

A, B = "20261222-002252-40fc", "20261222-002335-67db"
PRINTED = {
    "squeue": (f"7|{A}|RUNNING|n[0-3]|None\n12|{B}|PENDING||Priority\n", {A: Entry(7, "RUNNING", "", "n[0-3]"), B: Entry(12, "PENDING", "Priority")}),
    "squeue, a job submitted again": (f"7|{A}|CANCELLED|n1|None\n12|{A}|RUNNING|n2|None\n", {A: Entry(12, "RUNNING", "", "n2")}),
    "squeue, a reason of many words": (
        f"12|{A}|PENDING||Nodes required for job are DOWN, DRAINED or reserved for jobs in higher priority partitions\n",
        {A: Entry(12, "PENDING", "Nodes required for job are DOWN, DRAINED or reserved for jobs in higher priority partitions")}),
    "squeue, a state that is new": (f" 12|{A}|EXPEDITING||None \n", {A: Entry(12, "EXPEDITING")}),
    "squeue, other people's arrays": (f"12_[1-4%2]|{A}|PENDING||Resources\n13+0|{A}|PENDING||None\n", {}),
    "sacct": (f"7|{A}|CANCELLED by 1000|n1\n12|{B}|NODE_FAIL|n2\n", {A: Entry(7, "CANCELLED", "", "n1"), B: Entry(12, "NODE_FAIL", "", "n2")}),
    "sacct, a bar at the end": (f"7|{A}|TIMEOUT|n1|\n", {A: Entry(7, "TIMEOUT", "", "n1")}),
    "squeue, names of 0.3.0 and of today": (f"7|{A}|CANCELLED||None\n12|grid/lr=1@{A}|RUNNING|n2|None\n", {A: Entry(12, "RUNNING", "", "n2")}),
    "nothing": ("\n", {}),
}


@pytest.mark.parametrize("printed, expected", PRINTED.values(), ids=PRINTED)
def test_what_is_printed(printed: str, expected: dict[str, Entry]) -> None:
    assert parsed(printed) == expected


class Replay:
    """A login node that answers as a release of Slurm did. The options that select jobs by name or user may differ
    from the recorded ones; after any other change, a command must be recorded again."""

    def __init__(self, path: Path) -> None:
        self.answers = {self.key(line): said for line, said in json.loads(path.read_text()).items()}

    @staticmethod
    def key(line: str) -> str:
        return re.sub(r" (--me|--name=\S+)", "", line)

    def run(self, words: list[str], timeout: float) -> Result:
        return Result(0, "\n".join(self.answers[self.key(command(words))]), "")


@pytest.mark.parametrize("release", ["20.11", "22.05", "24.11", "26.05"])
def test_what_a_release_has_answered(release: str) -> None:
    login = Replay(RECORDS / f"{release}.json")
    now, later = ({name.removeprefix(DAY): found[name] for name in NAMES} for found in (jobs(login), recorded(login, NAMES)))
    ended = {"done": "COMPLETED", "failed": "FAILED", "cancelled": "CANCELLED", "lost": "NODE_FAIL"}
    assert {name: entry.state for name, entry in now.items() if not entry.is_active} == ended
    assert {name: entry.reason for name, entry in now.items() if entry.waits} == {"held": "JobHeldUser", "long": "PartitionTimeLimit"}
    assert {name: entry.state for name, entry in later.items()} == ended | dict.fromkeys(["shrunk", "held", "long"], "CANCELLED")
    for shrunk in (now["shrunk"], later["shrunk"]):
        assert [shrunk.has_lost(node) for node in ("n0", "n1", "n2")] == [False, True, False]
    assert {name: (one.is_default, one.state, one.seconds, one.usable, one.nodes, one.gpus) for name, one in partitions(login).items()} == {
        "all": (True, "up", math.inf, 2, 4, True), "short": (False, "up", 36 * 3600, 1, 2, True), "closed": (False, "down", 1800, 0, 1, True)}


@pytest.mark.parametrize("options, verdicts, advice", [
    ({}, "ok", ""),
    ({"time": 7200}, "ok", ""),
    ({"time": 7201}, "warning", "time to 120m or less"),
    ({"gpus": 1}, "warning", "one of gpu"),
    ({"partition": "cpu,gpu"}, "ok warning", "no job starts there now"),
    ({"partition": "main"}, "wrong", "one of cpu, gpu"),
])
def test_whether_a_job_fits_its_partition(options: dict[str, Any], verdicts: str, advice: str) -> None:
    known = {"cpu": Partition(True, "up", "2:00:00", 3, 4), "gpu": Partition(False, "up", "infinite", 0, 2, gpus=True)}
    found = check_partitions(known, {"partition": None, "time": None, "gpus": 0} | options)
    assert [one.verdict for one in found] == verdicts.split() and advice in found[-1].remedy


class Answers:
    """A login node whose commands answer in turn."""

    name = "login"

    def __init__(self, *results: Result) -> None:
        self.results = list(results)

    def run(self, argv: Any, timeout: float, env: Any = None) -> Result:
        self.asked = argv
        return self.results.pop(0)


def test_a_job_is_gone_when_it_is_gone_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch, "PAUSE", 0.0)
    entries = Slurm().entries
    there, empty = Result(0, f"7|{A}|RUNNING||None\n", ""), Result(0, "", "")
    assert entries(Answers(empty, there), [A]) == {A: Entry(7, "RUNNING")}
    assert entries(Answers(empty, empty), [A]) == {}
    away = Result(1, "", "slurm_load_jobs error: Unable to contact slurm controller (connect failure)\n")
    with pytest.raises(HostError, match="Unable to contact"):
        entries(Answers(away), [A])
    assert recorded(Answers(Result(1, "", "Slurm accounting storage is disabled\n")), [A]) == {}


def test_accounts_are_read_from_before_the_submitters_date() -> None:
    login = Answers(Result(0, "", ""))
    recorded(login, ["20270102-120000-67db", "20270101-003000-40fc"])
    assert "--starttime=2026-12-30" in login.asked


AGENT = {"boot_id": "there", "pid": 7, "start_time": 1, "node": "n3"}
STAGED = {"proc.json": None, "exit.json": None, "heartbeat": None, "agent": None, "alive": False, "agent_alive": False,
          "elsewhere": None, "after": None, "staged": True, "endpoint": None, "stop": False, "checkpoint": None, "metrics": ""}
BEGUN = {**STAGED, "proc.json": AGENT, "agent": AGENT, "elsewhere": "n3", "heartbeat": {"time": 990.0}}
ENDED = {"code": 0, "signal": None, "reason": "finished", "first_error": None, "started": 1.0, "ended": 2.0}
MEANT: dict[str, tuple[dict[str, Any], Entry | None, State, str]] = {
    "waits": (STAGED, Entry(7, "PENDING", "Resources", place=2), State.QUEUED, "number 2 in Slurm's queue: Resources"),
    "waits again": (STAGED, Entry(8, "PENDING"), State.QUEUED, "in Slurm's queue: submitted"),
    "starts": (STAGED, Entry(7, "CONFIGURING"), State.STARTING, ""),
    "runs": (BEGUN, Entry(7, "RUNNING"), State.RUNNING, ""),
    "is in a state that is new": (BEGUN, Entry(7, "EXPEDITING"), State.RUNNING, ""),
    "is silent": ({**BEGUN, "heartbeat": {"time": 900.0}}, Entry(7, "RUNNING"), State.LOST, "no sign from its node for 100 s"),
    "has ended, its job has not": ({**BEGUN, "exit.json": ENDED}, Entry(7, "RUNNING"), State.SUCCEEDED, ""),
    "has ended long ago": ({**BEGUN, "exit.json": ENDED}, None, State.SUCCEEDED, ""),
    "was cancelled before": (STAGED, Entry(7, "CANCELLED"), State.STOPPED, ""),
    "was cancelled": (BEGUN, Entry(7, "CANCELLED", "", "n[1-3]"), State.STOPPED, ""),
    "was lost before it was cancelled": (BEGUN, Entry(7, "CANCELLED", "", "n[1-2]"), State.LOST, "node failure of n3; Slurm's job 7 is CANCELLED"),
    "was killed on a healthy node": (BEGUN, Entry(7, "FAILED", "", "n[1-3]"), State.LOST, "Slurm's job 7 is FAILED"),
    "was cancelled after a requeue": (BEGUN, Entry(7, "CANCELLED"), State.STOPPED, ""),
    "was cancelled after a requeue, says sacct": (BEGUN, Entry(7, "CANCELLED", "", "None assigned"), State.STOPPED, ""),
    "lost its node": (BEGUN, Entry(7, "NODE_FAIL"), State.LOST, "Slurm's job 7 is NODE_FAIL"),
    "is being submitted": (STAGED, None, State.STAGED, ""),
    "is forgotten": (BEGUN, None, State.LOST, "Slurm does not know its job any more"),
}


def test_nodes_as_slurm_writes_them() -> None:
    nodes = "login,n[0-3,7],r[1-2]c[08-11],gpu-1"
    assert all(is_among(name, nodes) for name in ("login", "n0", "n3", "n7", "r1c08", "r2c11", "gpu-1"))
    assert not any(is_among(name, nodes) for name in ("", "n", "n4", "n10", "r3c08", "r1c12", "gpu-11", "gpu"))
    assert not is_among("n0", "")


@pytest.mark.parametrize("facts, entry, state, reason", MEANT.values(), ids=MEANT)
def test_what_it_means(facts: dict[str, Any], entry: Entry | None, state: State, reason: str) -> None:
    """A pid of the node that happens to live here as well means nothing."""
    facts = {**facts, "alive": True, "agent_alive": True}
    seen = process_status("ps", "login", Slurm().facts(facts, entry, 1000.0), "here", 1000.0)
    assert (seen.state, seen.reason) == (state, reason) and seen.reached
    assert seen.alive is (entry is not None and not state.final) and seen.host == ("n3" if facts["agent"] else "login")


def test_a_job_is_queued_again_once_the_controller_is_back(monkeypatch: pytest.MonkeyPatch) -> None:
    codes = [1, 1, 0, 0]
    monkeypatch.setattr(script.subprocess, "call", lambda words: codes.pop(0))
    assert script.requeue("7", set()) == 0 and not codes


def test_the_time_limit_does_not_undo_a_stop(tmp_path: Path) -> None:
    (tmp_path / "stop").write_text('{"grace": 2}')
    script.attend([str(tmp_path)], {signal.SIGUSR1})
    assert not script.interrupted(str(tmp_path))


def test_a_resume_waits_for_a_job_that_is_ending(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    states = ["COMPLETING", "FAILED"]
    monkeypatch.setattr(Slurm, "jobs", lambda *_: {A: Entry(7, states.pop(0))})
    assert Slurm().renew(LocalHost(), {str(tmp_path): A}) == ""


def test_stop_asks_for_this_users_jobs_with_a_growing_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    """A job that takes 30 s to end, on a clock that only sleeping advances."""
    now, asked = [0.0], []

    class Login(LocalHost):
        def run(self, words: list[str], timeout: float) -> Result:
            if "squeue" in words:
                asked.append(words)
                return Result(0, f"7|job@{A}|{'COMPLETING' if now[0] < 30 else 'CANCELLED'}|n0|None", "")
            return Result(0, "", "")

    monkeypatch.setattr(batch, "time", SimpleNamespace(monotonic=lambda: now[0], sleep=lambda pause: now.append(now.pop() + pause)))
    Slurm().stop(Login(), {"/nowhere/ps": A}, 0.0)
    assert 30 <= now[0] < 35 and len(asked) < 20 and all("--me" in words for words in asked)


def test_srun_does_not_outlive_the_script() -> None:
    code = "from kuiper.agent.slurm import start_apart; start_apart(['sleep', '120'])"
    subprocess.run([sys.executable, "-c", code], capture_output=True, timeout=60, check=True)  # `sleep` holds the pipe


def test_the_agent_is_sent_before_a_job_can_start() -> None:
    done: list[str] = []

    class Login:
        @property
        def agent(self) -> None:
            done.append("agent")

        def run(self, words: list[str], timeout: float) -> Result:
            done.extend(word for word in words if word == "sbatch")
            return Result(0, "7", "")

    Slurm().start(Login(), ["/runs/job/1/ps"])
    assert done == ["agent", "sbatch"]


@pytest.mark.parametrize("name", ["queue1-dy-7", "gpu7.example.org"])
def test_a_node_has_slurms_name_and_not_its_host_name(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SLURMD_NODENAME", name)
    with (tmp_path / "agent.lock").open("a+") as lock:
        folders.sign(lock)
    facts = {**BEGUN, "agent": json.loads((tmp_path / "agent.lock").read_text())}
    seen = process_status("ps", "login", Slurm().facts(facts, Entry(7, "CANCELLED", "", name), 1000.0), "here", 1000.0)
    assert (seen.state, seen.host) == (State.STOPPED, name)
