"""The agent's `stop` ends every process of a run, and no other."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from kuiper.agent.grace import DefaultGrace
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.spec.address import Address
from tests.support.agents import RUN_ID, SLEEP, Case, sh, until


def test_stop_finds_everything_and_only_that(case: Case, tmp_path: Path) -> None:
    other = Case(tmp_path / "other" / "ps", RUN_ID + "0")  # one whose id begins alike
    other.start(SLEEP)
    stubborn = "signal.signal(signal.SIGTERM, signal.SIG_IGN); print('up', flush=True); time.sleep(600)"
    argv = ["setsid", sys.executable, "-c", "import signal, time; " + stubborn]
    case.start([sys.executable, "-c", f"import subprocess; subprocess.run({argv!r})"])
    until(lambda: "up" in case.log)
    assert json.loads(case.stop(grace=1).stdout) == {"left": []}
    assert case.json("exit.json")["reason"] == "stopped" and case.look()["alive"] is False
    assert processes.marked(KUIPER_RUN=RUN_ID) == []
    before = (case.folder / "exit.json").read_bytes()
    assert case.stop().returncode == 0
    assert (case.folder / "exit.json").read_bytes() == before
    assert other.look()["alive"] is True
    assert other.stop().returncode == 0


def test_a_second_stop_shortens_the_grace_period(case: Case) -> None:
    stubborn = "signal.signal(signal.SIGTERM, lambda *_: print('term', flush=True)); print('up', flush=True); time.sleep(600)"
    case.start([sys.executable, "-c", "import signal, time; " + stubborn])
    until(lambda: "up" in case.log)
    with subprocess.Popen([*case.program, "stop", RUN_ID, "600", str(case.folder)]) as first:
        until(lambda: "term" in case.log)
        first.kill()
    assert case.stop(grace=0).returncode == 0
    ended = case.json("exit.json")
    assert (ended["reason"], ended["signal"]) == ("stopped", signal.SIGKILL)  # only its own agent records the signal


@pytest.mark.parametrize("given_by", ["nobody", "spec", "stop"])
def test_a_write_that_makes_progress_outlasts_only_the_default_grace_period(given_by: str, case: Case) -> None:
    """The write is also longer than one call of the agent's `stop` waits."""
    (folder := case.folder / "checkpoint").mkdir()
    script = "trap '' TERM; for i in $(seq 13); do echo >> .1.checkpoint.0.tmp; sleep 1; done; mv .1.checkpoint.0.tmp 1.checkpoint"
    case.start(sh(script), cwd=str(folder), grace=0.1, default_grace=given_by != "spec")
    until(lambda: os.listdir(folder))
    here = Address("localhost")
    launcher_of(here).stop(connect(here), {str(case.folder): RUN_ID}, 0.1 if given_by == "stop" else DefaultGrace(0.1))
    assert os.listdir(folder) == (["1.checkpoint"] if given_by == "nobody" else [])


def test_stop_of_one_host_of_two_on_one_machine(case: Case) -> None:
    """A process of the other host is not killed behind its agent's back, who would call that a failure."""
    other = Case(case.folder.parent / "worker_0")
    case.start(SLEEP)
    other.start(SLEEP)
    assert json.loads(case.stop().stdout) == {"left": []}
    assert other.look()["alive"] and other.look()["agent_alive"]
    assert json.loads(other.stop().stdout) == {"left": []}
    assert [one.ended()["reason"] for one in (case, other)] == ["stopped", "stopped"]


def test_stop_when_the_agent_was_killed(case: Case) -> None:
    case.start(sh("setsid sleep 600 & exec sleep 600"))
    until(lambda: len(processes.marked(KUIPER_RUN=RUN_ID, KUIPER_PROCESS="ps")) == 3)
    os.kill(case.json("agent.lock")["pid"], signal.SIGKILL)
    until(lambda: not case.look()["agent_alive"])
    assert case.look()["alive"] is True
    assert case.stop().returncode == 0
    assert case.json("exit.json")["reason"] == "stopped" and not processes.marked(KUIPER_RUN=RUN_ID)


def test_terminated_together_with_its_agent(case: Case) -> None:
    """As `scancel` does: the process has been stopped, even if it ends before its agent hears of it."""
    case.start(SLEEP, retry=1)
    proc, agent = case.json("proc.json"), case.json("agent.lock")
    os.kill(agent["pid"], signal.SIGSTOP)
    os.kill(proc["pid"], signal.SIGTERM)
    until(lambda: not processes.alive(proc))
    os.kill(agent["pid"], signal.SIGTERM)
    os.kill(agent["pid"], signal.SIGCONT)
    assert case.ended()["reason"] == "stopped"


def test_stop_before_the_start(case: Case) -> None:
    (case.folder / "agent.json").write_text("{}")
    assert case.stop().returncode == 0
    assert case.start(sh("echo never")) == "already ended"
    until(lambda: not processes.marked(KUIPER_RUN=RUN_ID))
    assert not (case.folder / "log").exists() or case.log == ""


def test_signals_before_python_3_9(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    with subprocess.Popen(SLEEP) as process:
        who = processes.identity(process.pid) or {}
        assert not processes.send({**who, "start_time": 1}, signal.SIGKILL)
        assert processes.send(who, signal.SIGKILL)
        assert process.wait(60) == -signal.SIGKILL
        assert not processes.send(who, signal.SIGKILL)


@pytest.mark.parametrize("change", [{"start_time": 1}, {"boot_id": "another boot"}])
def test_a_reused_pid_and_a_reboot_signal_nobody(case: Case, change: dict[str, Any]) -> None:
    with subprocess.Popen(SLEEP) as bystander:
        who = {**(processes.identity(bystander.pid) or {}), **change}
        for name in ("proc.json", "agent.lock"):
            (case.folder / name).write_text(json.dumps(who))
        facts = case.look()
        assert facts["alive"] is facts["agent_alive"] is False
        assert processes.send(who, signal.SIGKILL) is False
        assert case.stop().returncode == 0
        assert bystander.poll() is None and not (case.folder / "exit.json").exists()
        bystander.kill()
