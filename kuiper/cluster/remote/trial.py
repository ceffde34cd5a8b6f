"""A command on trial: for so many seconds at most, and nothing of it is left afterwards.

Two processes supervise it, one the child of the other. If either is killed, the other ends all that the command has
started. If both are killed, the next `trial` or `stop` on this host ends what still carries the trial's marker.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from typing import Any

from .files import say
from .processes import become_subreaper, default_signals, environments, identity, offspring, sweep, values
from .protocol import CANNOT_START, OVERDUE, TRIAL_MARKER
from .system import namespace, next_signal

TICK = 0.02
MARGIN = 6.0
"""Seconds that the inner supervisor gets for ending what is left."""
SIGNALS = signal.SIGCHLD, signal.SIGTERM, signal.SIGHUP, signal.SIGINT


def trial(seconds: float, argv: list[str]) -> int:
    """Run a command; return its exit code, 124 when it takes too long, once nothing of it is left."""
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    sweep(abandoned, 0)
    outer = os.getpid()
    tag = tag_of(outer)
    become_subreaper()
    inner = os.fork()
    if inner:
        return supervise(inner, inner, tag, seconds + MARGIN)
    code = CANNOT_START
    try:
        os.setsid()  # a signal to the process group of the outer supervisor must not reach both
        become_subreaper()
        child = subprocess.Popen(argv, env={**os.environ, TRIAL_MARKER: tag}, preexec_fn=detach)
        code = supervise(child.pid, os.getpid(), tag, seconds, outer)
    except OSError as error:
        say(str(error))
    finally:
        os._exit(code)


def detach() -> None:
    """Give a new process default signals and a process group of its own."""
    os.setpgid(0, 0)
    default_signals()


def supervise(child: int, session: int, tag: str, seconds: float, parent: int | None = None) -> int:
    """Wait until a child ends, the time is over, a signal arrives or `parent` dies; then end all that is left."""
    deadline, status = time.monotonic() + seconds, None

    def reap() -> None:
        nonlocal status
        try:
            pid = -1
            while pid:
                pid, value = os.waitpid(-1, os.WNOHANG)
                if pid == child:
                    status = value
        except ChildProcessError:
            pass

    received = None
    while status is None and received in (None, signal.SIGCHLD):
        if time.monotonic() > deadline or parent not in (None, os.getppid()):
            break
        received = next_signal(SIGNALS, TICK)
        reap()
    code = OVERDUE if status is None else os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status)
    sweep(lambda: offspring(session, **{TRIAL_MARKER: tag}), 0, reap)
    return code


def tag_of(pid: int) -> str:
    """Return the marker's value for the trial that a process supervises; it changes when that process ends."""
    return "%s %d %s" % (namespace("pid"), pid, (identity(pid) or {}).get("start_time"))


def abandoned() -> list[dict[str, Any]]:
    """Return identities of the processes of trials whose supervisor has died."""
    found = []
    for pid, who, entries in environments(TRIAL_MARKER):
        for tag in values(entries, TRIAL_MARKER):
            space, _, rest = tag.partition(" ")
            supervisor = rest.partition(" ")[0]
            comparable = space == namespace("pid") and supervisor.isdigit()  # a container has pids of its own
            if who and pid != os.getpid() and comparable and tag != tag_of(int(supervisor)):
                found.append(who)
    return found


def trial_command(words: list[str]) -> int:
    """Try COMMAND... for SECONDS."""
    return trial(float(words[0]), words[1:])
