"""A task of a batch job: runs the agent of one process on the node where the scheduler has started it."""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Callable

from . import timeouts
from .files import has, read
from .folders import markers_of, read_order, write_end
from .processes import become_subreaper, marked, sweep
from .protocol import CANNOT_START, ENDPOINT, RANK
from .start import reply_of, spawn_agent

POLL = 0.1
JOIN_TIMEOUT = 60.0
OUTLIVED = signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2
"""Signals that users send through a scheduler. They may end a process, but not the task that cleans up after it."""


class BatchJob:
    """The job of a task. This base class stands for a scheduler that starts a job once and cannot be queried.

    Attributes:
        start: differs between the starts of a job that is requeued.
        is_watched: True if tasks stay until the server has ended, to call `check`.
    """

    start = "0"
    is_watched = False

    def address(self) -> str:
        """Return the name or address at which other nodes reach this one."""
        return os.uname().nodename

    def check(self) -> None:
        """Cancel the job if it can no longer end by itself."""

    def cancel(self) -> None:
        """Cancel the job."""


def main(folders: list[str]) -> int:
    """Run the process of FOLDER... whose rank is in KUIPER_RANK."""
    return run(folders, int(os.environ[RANK]), BatchJob())


def run(folders: list[str], rank: int, job: BatchJob) -> int:
    """Run one process to its end. The exit code is always 0: only the server can tell if the run has failed."""
    server, start = folders[0], {"host": "" if rank else job.address(), "start": job.start}
    folder, endpoint = folders[rank], os.path.join(server, "endpoint.json")
    for number in OUTLIVED:
        signal.signal(number, lambda *_: None)
    if rank and not await_server(job, server, folder, lambda: (read(endpoint) or {}).get("start") == job.start):
        if has(server, "stop") and not interrupted(server):
            write_end(folder, "stopped")
        return 0
    become_subreaper()  # a scheduler may find processes by descent only
    child = spawn_agent(folder, dict(os.environ, **{ENDPOINT: json.dumps(start)}))
    cancelled: list[int] = []

    def end(number: int, _: object) -> None:
        cancelled.append(number)
        child.terminate()

    signal.signal(signal.SIGTERM, end)
    child.wait()
    reply = reply_of(child)
    if reply.code and reply.text:  # `start` would tell the submitter
        write_end(folder, "not started", CANNOT_START, reply.text)
    if child.returncode:
        end_unsupervised(folder, bool(cancelled))
    if job.is_watched:
        await_server(job, server, folder, lambda: bool(cancelled))
    return 0


def end_unsupervised(folder: str, cancelled: bool) -> None:
    """End a process of this node whose agent has died, and write its end: others wait for that."""
    plan, proc = read_order(folder), read(os.path.join(folder, "proc.json")) or {}
    sweep(lambda: marked(**markers_of(plan)), timeouts.LEFTOVER_GRACE)
    if not has(folder, "exit.json") and not interrupted(folder):
        reason = "stopped" if cancelled or has(folder, "stop") else "failed"
        write_end(folder, reason, -signal.SIGTERM, "its agent died", proc.get("attempt", 0), proc.get("started"))


def interrupted(folder: str) -> bool:
    """Return whether a process was ended to continue in another job, and not stopped by its user meanwhile."""
    return bool((read(os.path.join(folder, "stop")) or {}).get("again"))


def await_server(job: BatchJob, server: str, folder: str, done: Callable[[], bool]) -> bool:
    """Wait until `done()`; return False if the server ends first, or the process of `folder` is asked to stop."""
    polls = 1 + int(read_order(folder).get("join_timeout", JOIN_TIMEOUT) / POLL)
    while not done():
        if has(server, "exit.json") or has(folder, "stop"):
            return False
        polls -= 1  # not by the clock: the job may be suspended
        if polls == 0 and "agent.lock" not in os.listdir(server):  # its task has died, or its node
            write_end(server, "not started", CANNOT_START, "its task did not begin within join_timeout")
            job.cancel()
        job.check()
        time.sleep(POLL)
    return True
