"""One process of a run that a batch scheduler has started on a node: its agent, and what others need to find it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time

from .files import read
from .folders import plan_of, write_end
from .marker import marked, sweep
from .names import CANNOT_START, ENDPOINT, FIRST_RANK, PROCESS_MARKER, RANK, RUN_MARKER
from .start import agent_of
from .sweep import GRACE

POLL = 0.1
MAX_PAUSE = 60.0
"""Longest time between two questions to Slurm."""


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
    if rank and not await_server(server, start["start"]):
        return 0
    child = agent_of(folders[rank], plan_of(folders[rank]), dict(os.environ, **{ENDPOINT: json.dumps(start)}))
    cancelled: list[int] = []

    def end(number: int, _: object) -> None:
        cancelled.append(number)
        child.terminate()

    signal.signal(signal.SIGTERM, end)
    child.wait()
    assert child.stdout is not None
    said = child.stdout.readline().decode().strip()
    if said.startswith("cannot"):  # `start` would tell the submitter
        write_end(folders[rank], "not started", CANNOT_START, said)
    if job is not None:
        await_end(server, cancelled)
    if cancelled:  # its agent may have been killed before
        plan = plan_of(folders[rank])
        sweep(lambda: marked(**{RUN_MARKER: plan["run_id"], PROCESS_MARKER: plan["process"]}), GRACE)
    return 0


def await_server(server: str, start: str) -> bool:
    """Wait until the server of this start listens; return False if it has ended instead."""
    while (read(os.path.join(server, "endpoint.json")) or {}).get("start") != start:
        if os.path.exists(os.path.join(server, "exit.json")):
            return False
        time.sleep(POLL)
    return True


def interrupted(folder: str) -> bool:
    """Return whether a process was ended to continue in another job, and not stopped by its user meanwhile."""
    return bool((read(os.path.join(folder, "stop")) or {}).get("again"))


def await_end(server: str, cancelled: list[int]) -> None:
    """Wait for the end of the server; cancel the job if its node is lost: nothing else of the job would do that.

    Args:
        cancelled: not empty once the job was cancelled; there is nothing to wait for then.
    """
    job, pause, asked = os.environ["SLURM_JOB_ID"], 1.0, time.monotonic()
    while not cancelled and not os.path.exists(os.path.join(server, "exit.json")) and not interrupted(server):
        if time.monotonic() - asked > pause:
            left = hosts(output("squeue", "--noheader", "--jobs=" + job, "--format=%N"))
            if left and hosts(os.environ["SLURM_JOB_NODELIST"])[0] not in left:
                subprocess.call(["scancel", job])
                return
            pause, asked = min(2 * pause, MAX_PAUSE), time.monotonic()
        time.sleep(POLL)


def bind_gpu() -> None:
    """Leave this task its own GPU only: Slurm 20.11 shows it those of all tasks of the node."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",")
    if os.environ.get("SLURM_GPUS_PER_TASK") == "1" and len(visible) > 1:
        os.environ["CUDA_VISIBLE_DEVICES"] = visible[int(os.environ["SLURM_LOCALID"]) % len(visible)]


def hosts(names: str) -> list[str]:
    """Return each of the nodes that Slurm writes as n[0-3]."""
    return output("scontrol", "show", "hostnames", names).split() if names else []


def output(*words: str) -> str:
    """Return what a command prints, "" if it fails."""
    return subprocess.run(words, stdout=subprocess.PIPE, universal_newlines=True).stdout.strip()
