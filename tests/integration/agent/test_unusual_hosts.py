"""Hosts with a failing GPU or driver, or without some system call. The faults are imitated."""

import errno
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import fetch, look, processes
from kuiper.cluster.restart.decide import decide
from kuiper.cluster.restart.observation import Access, GiveUp, Limits, Memory, Observation, Run
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.cluster.runs.states import ProcessStatus, job_status, process_status
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess
from tests.support.agents import RUN_ID, SLEEP, Case, sh, until
from tests.support.cards import Smi

BUDGET = {"retry": 1, "failures": {"checkpoint": 0, "blamed": []}}
SUPERVISE = """
import json, sys
from kuiper.agent import supervisor, timeouts
folder, order, claim = json.loads(sys.argv[1])
if order.get("hang"):  # No signal reaches the process.
    timeouts.KILL, supervisor.signal_group, supervisor.sweep = 0, print, print
supervisor.Supervisor(folder, order, {"secrets": {}, "listener": None, "claims": [claim] if claim else []}).run()
"""


def status_of(folder: Path) -> ProcessStatus:
    report = look.report([str(folder)])
    return process_status("ps", "own", report["folders"][str(folder)], report["boot_id"], report["time"])


def action_after(folder: Path, claim: Any = None, **order: Any) -> Any:
    """Supervise a process to its end, and return what a watcher with a spare then does."""
    order |= {"run_id": RUN_ID, "process": "ps", **BUDGET}
    subprocess.run([sys.executable, "-c", SUPERVISE, json.dumps([str(folder), order, claim])], check=True)
    job = Job(folder, "job", RUN_ID, "simulate", 0.0, 0.0, [PlacedProcess("ps", "own")], [HostRun(Address("own"), "")])
    run = Run(job, job_status([status_of(folder)], False), candidates=["spare", "own"])
    [action], _ = decide(Observation(0.0, [run], dict.fromkeys(run.candidates, Access.ANSWERS)), Memory(), Limits(5, 10.0))
    return action


@pytest.mark.parametrize(("is_listed", "starts", "targets"), [(True, 2, []), (False, 1, ["spare"])])
def test_no_process_restarts_on_a_card_that_is_gone(is_listed: bool, starts: int, targets: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    smi = Smi(tmp_path / "bin")
    monkeypatch.setenv("PATH", smi.path)
    action = action_after(tmp_path, [smi.uuids[0] if is_listed else "GPU-gone", 0, 1, 1], argv=sh("exit 1"))
    assert json.loads((tmp_path / "exit.json").read_text())["attempts"] == starts and list(action.targets) == targets


def test_the_host_of_a_process_that_survives_sigkill_is_given_up(tmp_path: Path) -> None:
    try:
        action = action_after(tmp_path, argv=sh("""echo '{"longest": 0}' > "$KUIPER_PULSE"; exec sleep 600"""), hang=0.1)
    finally:
        processes.send(json.loads((tmp_path / "proc.json").read_text()), signal.SIGKILL)
    assert isinstance(action, GiveUp) and "survives SIGKILL" in status_of(tmp_path).reason


def test_status_names_the_setup_command_that_caused_a_restart(tmp_path: Path) -> None:
    case = Case(tmp_path / "ps")
    case.start(SLEEP, setup_commands=["test $KUIPER_ATTEMPT = 1"], **BUDGET)
    until(lambda: case.json("proc.json")["attempt"] == 2)
    reason = status_of(case.folder).reason
    case.stop(0)
    assert reason == "started 2 times, last after setup command failed: test $KUIPER_ATTEMPT = 1"


def unsupported(*_: object) -> None:
    raise OSError(errno.ENOSYS, "Function not implemented")


@pytest.mark.parametrize("call", ["os.pidfd_open", "signal.pidfd_send_signal"])
def test_a_signal_arrives_without_pidfds(call: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(call, unsupported, raising=False)
    child = subprocess.Popen(SLEEP)
    who = processes.full_identity(child.pid)
    assert not processes.send({**who, "start_time": 0}, signal.SIGKILL)
    assert processes.send(who, signal.SIGTERM) and child.wait() == -signal.SIGTERM


def test_a_checkpoint_is_held_without_hard_links(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "checkpoint").mkdir()
    (tmp_path / "checkpoint" / "4.checkpoint").write_text("state")
    monkeypatch.setattr(os, "link", unsupported)
    fetch.hold_command([str(tmp_path)])
    assert (tmp_path / fetch.HELD / "checkpoint" / "4.checkpoint").read_text() == "state"
