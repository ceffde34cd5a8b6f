"""One process of a run that a batch scheduler has started on a node: its agent, and what others need to find it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable

from .files import read
from .folders import plan_of, write_end
from .processes import become_subreaper, marked, sweep
from .protocol import CANNOT_START, ENDPOINT, FIRST_RANK, PROCESS_MARKER, RANK, RUN_MARKER
from .start import agent_of
from .stop import GRACE

ONE_GPU = "KUIPER_ONE_GPU"
"""Variable that the script of a job sets in place of SLURM_GPUS_PER_TASK, so that Slurm binds no GPU to a task."""
POLL = 0.1
MAX_PAUSE = 60.0
"""Longest time between two questions to Slurm."""
OUTLIVED = signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2
"""Signals of `scancel --signal` that may end a process, but not what cleans up after it."""


def main(folders: list[str]) -> int:
    """Run the process of FOLDER... whose rank this task has, to its end; exit code 0 however it ends.

    Nobody but the first process knows what the end of another one means for the run.
    """
    job = os.environ.get("SLURM_JOB_ID")  # None of another scheduler, which starts a job once only
    rank, server = int(os.environ[RANK if job is None else "SLURM_PROCID"]), folders[0]
    rank += int(os.environ.pop(FIRST_RANK, "0"))
    bind_gpu()
    start = {
        "host": os.environ.get("SLURM_LAUNCH_NODE_IPADDR") or os.uname().nodename,
        "start": "%s.%s" % (job, os.environ.get("SLURM_RESTART_COUNT", "0")),
    }
    folder, endpoint = folders[rank], os.path.join(server, "endpoint.json")
    for number in OUTLIVED:
        signal.signal(number, lambda *_: None)
    if rank and not await_server(server, folder, lambda: (read(endpoint) or {}).get("start") == start["start"]):
        if has(server, "stop") and not interrupted(server):
            write_end(folder, "stopped")
        return 0
    become_subreaper()  # Slurm may find processes by descent only
    child = agent_of(folder, plan_of(folder), dict(os.environ, **{ENDPOINT: json.dumps(start)}))
    cancelled: list[int] = []

    def end(number: int, _: object) -> None:
        cancelled.append(number)
        child.terminate()

    signal.signal(signal.SIGTERM, end)
    child.wait()
    assert child.stdout is not None
    said = child.stdout.readline().decode().strip()
    if said.startswith("cannot"):  # `start` would tell the submitter
        write_end(folder, "not started", CANNOT_START, said)
    if child.returncode:
        end_unsupervised(folder, bool(cancelled))
    if job is not None:
        await_server(server, folder, lambda: bool(cancelled))
    return 0


def end_unsupervised(folder: str, cancelled: bool) -> None:
    """End a process of this node whose agent has died, and write its end: others wait for that."""
    plan, proc = plan_of(folder), read(os.path.join(folder, "proc.json")) or {}
    sweep(lambda: marked(**{RUN_MARKER: plan["run_id"], PROCESS_MARKER: plan["process"]}), GRACE)
    if not has(folder, "exit.json") and not interrupted(folder):
        reason = "stopped" if cancelled or has(folder, "stop") else "failed"
        write_end(folder, reason, -signal.SIGTERM, "its agent died", proc.get("attempt", 0), proc.get("started"))


def has(folder: str, name: str) -> bool:
    """Return whether a process has a file."""
    return os.path.exists(os.path.join(folder, name))


def interrupted(folder: str) -> bool:
    """Return whether a process was ended to continue in another job, and not stopped by its user meanwhile."""
    return bool((read(os.path.join(folder, "stop")) or {}).get("again"))


def await_server(server: str, folder: str, done: Callable[[], bool]) -> bool:
    """Wait until `done()`; return False if the server has ended before, or the process of `folder` is to stop.

    Cancels a job of Slurm whose first node is lost: its script ran there, and nothing else would end it.
    """
    job, pause, asked = os.environ.get("SLURM_JOB_ID"), 1.0, time.monotonic()
    polls = 1 + int(plan_of(folder).get("join_timeout", MAX_PAUSE) / POLL)
    while not done():
        if has(server, "exit.json") or has(folder, "stop"):
            return False
        polls -= 1  # not by the clock: the job may be suspended
        if polls == 0 and "agent.lock" not in os.listdir(server):  # its task has died, or its node
            write_end(server, "not started", CANNOT_START, "its task did not begin within join_timeout")
            if job is not None:
                subprocess.call(["scancel", job])
        if job is not None and time.monotonic() - asked > pause:
            left = hosts(output("squeue", "--noheader", "--jobs=" + job, "--format=%N"))
            if left and hosts(os.environ["SLURM_JOB_NODELIST"])[0] not in left:
                subprocess.call(["scancel", job])
            pause, asked = min(2 * pause, MAX_PAUSE), time.monotonic()
        time.sleep(POLL)
    return True


def bind_gpu() -> None:
    """Leave this task its own GPU only: Slurm 20.11 shows it those of all tasks of the node, as does ONE_GPU."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",")
    if "1" in (os.environ.get("SLURM_GPUS_PER_TASK"), os.environ.get(ONE_GPU)) and len(visible) > 1:
        os.environ["CUDA_VISIBLE_DEVICES"] = visible[int(os.environ["SLURM_LOCALID"]) % len(visible)]


def hosts(names: str) -> list[str]:
    """Return each of the nodes that Slurm writes as n[0-3]."""
    return output("scontrol", "show", "hostnames", names).split() if names else []


def output(*words: str) -> str:
    """Return what a command prints, "" if it fails."""
    return subprocess.run(words, stdout=subprocess.PIPE, universal_newlines=True).stdout.strip()
