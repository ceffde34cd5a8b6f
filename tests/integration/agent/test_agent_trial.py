"""The agent's `trial` leaves no process behind."""

import os
import signal
import subprocess

import pytest

from kuiper.agent import processes, protocol
from tests.support.agents import AGENT, LONG, RUN_ID, sleepers, until
from tests.support.faults import kill_together


@pytest.mark.parametrize(("script", "seconds", "code"), [
    (f"(setsid env -i sleep {LONG} &); setsid -f sleep {LONG}; exit 7", "600", 7),
    (f"trap '' TERM; setsid -f sleep {LONG}; sleep {LONG}", "1", protocol.OVERDUE),
], ids=["ends", "takes too long"])
def test_a_trial_leaves_nothing_behind(script: str, seconds: str, code: int) -> None:
    """Also what has left its session and its environment; also when it takes too long."""
    words = [*AGENT, "trial", seconds, "bash", "-c", f"echo it runs; {script}"]
    before = {who["pid"] for who in sleepers()}
    done = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (code, "it runs\n")
    assert not [who for who in sleepers() if who["pid"] not in before]


STRAYS = f"setsid -f sleep {LONG}; (setsid env -i sleep {LONG} &); trap '' TERM; setsid -f sleep {LONG}; sleep {LONG}"


def supervisors(outer: int) -> list[int]:
    """The pids of the two supervisors of a trial."""
    return [outer, *(pid for pid in processes.pids() if (processes.stat(pid) or "..")[1] == outer)]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("victim", ["outer", "inner", "group"])
def test_a_trial_whose_supervisor_is_killed_leaves_nothing_behind(victim: str, number: int) -> None:
    with subprocess.Popen([*AGENT, "trial", "600", "bash", "-c", STRAYS], start_new_session=True) as trial:
        until(lambda: len(sleepers()) == 4)
        outer, inner = supervisors(trial.pid)
        os.kill({"outer": outer, "inner": inner, "group": -outer}[victim], number)
    assert trial.returncode
    until(lambda: not sleepers() and not processes.identity(inner))


@pytest.mark.parametrize("later", [["stop", RUN_ID, "1"], ["trial", "60", "true"]], ids=["stop", "trial"])
def test_what_both_supervisors_of_a_trial_leave_is_ended_later(later: list[str]) -> None:
    """But not while they live."""
    with subprocess.Popen([*AGENT, "trial", "600", "bash", "-c", f"setsid -f sleep {LONG}; sleep {LONG}"]) as trial:
        until(lambda: len(sleepers()) == 2)
        subprocess.run([*AGENT, *later], check=True)
        assert len(sleepers()) == 2
        kill_together(supervisors(trial.pid))
    subprocess.run([*AGENT, *later], check=True)
    assert not sleepers()
