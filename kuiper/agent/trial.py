"""Run a command with a time limit, and leave none of its processes behind.

Two supervisors watch it, one the child of the other. If either is killed, the other cleans up. If both are killed, the
next `trial` or `stop` on this host ends the processes that still carry the trial's marker.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time

from .files import say
from .processes import (
    become_subreaper,
    default_signals,
    identity,
    namespace,
    next_signal,
    offspring,
    reap,
    sweep,
    with_variable,
)
from .protocol import CANNOT_START, OVERDUE, TRIAL_MARKER, Identity

TICK = 0.02
MARGIN = 6.0
"""Seconds that the inner supervisor gets for cleaning up."""
SIGNALS = signal.SIGCHLD, signal.SIGTERM, signal.SIGHUP, signal.SIGINT


def trial_command(words: list[str]) -> int:
    """Run `trial SECONDS COMMAND...`, and return the exit code of the command, or `OVERDUE`."""
    seconds, argv = float(words[0]), words[1:]
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    sweep(abandoned, 0)
    outer = os.getpid()
    tag = _tag_of(outer)
    become_subreaper()
    inner = os.fork()
    if inner:
        return _supervise(inner, inner, tag, seconds + MARGIN)
    code = CANNOT_START
    try:
        os.setsid()  # a signal to the process group of the outer supervisor must not reach both
        become_subreaper()
        child = subprocess.Popen(argv, env={**os.environ, TRIAL_MARKER: tag}, preexec_fn=_detach)
        code = _supervise(child.pid, os.getpid(), tag, seconds, outer)
    except OSError as error:
        say(str(error))
    finally:
        os._exit(code)


def _detach() -> None:
    os.setpgid(0, 0)
    default_signals()


def _supervise(child: int, session: int, tag: str, seconds: float, parent: int | None = None) -> int:
    """Wait until a child ends, the time is over, a signal arrives or `parent` dies; then end all that is left."""
    deadline, code, received = time.monotonic() + seconds, None, None
    while code is None and received in (None, signal.SIGCHLD):
        if time.monotonic() > deadline or parent not in (None, os.getppid()):
            break
        received = next_signal(SIGNALS, TICK)
        code = reap(child)
    sweep(lambda: offspring(session, **{TRIAL_MARKER: tag}), 0, reap)
    if code is None:
        return OVERDUE
    return code if code >= 0 else 128 - code


def _tag_of(pid: int) -> str:
    """Return the marker of the trial that a process supervises. The result changes when that process ends."""
    who = identity(pid)
    return "%s %d %s" % (namespace("pid"), pid, who and who["start_time"])


def abandoned() -> list[Identity]:
    """Return the processes of trials whose supervisor has died."""
    found = []
    for who, env in with_variable(TRIAL_MARKER):
        space, _, rest = env[TRIAL_MARKER].partition(" ")
        supervisor = rest.partition(" ")[0]
        comparable = space == namespace("pid") and supervisor.isdigit()  # a container has pids of its own
        if comparable and env[TRIAL_MARKER] != _tag_of(int(supervisor)):
            found.append(who)
    return found
