"""Commands that only read: the state of processes, digests of their results, and kuiper's use of the disk."""

from __future__ import annotations

import glob
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from .files import answer, has, last_resumed, read, recent_metrics
from .folders import Series, is_alive, other_machine
from .processes import alive, boot_id, marked_runs
from .protocol import (
    CHECKPOINT_PLAN,
    CHECKPOINTS,
    DESCRIPTION,
    INTERRUPTIONS,
    PRIVATE,
    RESUME_CHECK,
    SCRIPT_STATE,
    SKIPPED,
    STOPPED_ELSEWHERE,
    UNRESUMABLE,
    WAITING,
    CheckpointPlan,
    Inventory,
    Order,
    ProcessFacts,
    Report,
    Stored,
)

if TYPE_CHECKING:
    from .protocol import Digests

COLLECTED = "*", "wandb/offline-run-*/**", "tensorboard/*", "pretrained/**"
"""The files of a process that `collect` copies to the submitter. Checkpoints and uploaded wandb runs stay."""
FULL_BYTES = 1 << 18
"""A disk with less free space counts as full."""


def look_command(folders: list[str]) -> int:
    """Run `look FOLDER...`."""
    answer(report(folders))
    return 0


def report(folders: Iterable[str]) -> Report:
    """Return the state of the processes in these folders."""
    first_alive = lru_cache(maxsize=None)(lambda path: Series(path).first_alive())
    return {"boot_id": boot_id(), "time": time.time(), "folders": {one: _facts_of(one, first_alive) for one in folders}}


def _facts_of(folder: str, first_alive: Callable[[str], tuple[int, str] | None]) -> ProcessFacts:
    """Return the state of one process.

    Args:
        first_alive: `Series.first_alive` for the path of a series.json.
    """
    machine = other_machine(folder)  # first: a process that ends after this call has an exit.json below
    proc, ended, agent = read(folder, "proc.json"), read(folder, "exit.json"), read(folder, "agent.lock")
    proc_alive, agent_alive, after = alive(proc), alive(agent), None
    if not proc_alive and not agent_alive:  # it may have ended since exit.json was read
        ended = read(folder, "exit.json")
    if agent_alive and agent.get("queued"):
        place = (read(folder, "agent.json") or {}).get("series")
        if place:
            first = first_alive(place["file"])
            after = first[1] if first and first[0] < place["position"] else None
    facts: ProcessFacts = {
        "proc.json": proc,
        "exit.json": ended,
        "heartbeat": read(folder, "heartbeat"),
        "agent": agent,
        "alive": proc_alive,
        "agent_alive": agent_alive,
        "elsewhere": None if ended else machine,
        "staged": has(folder, "agent.json"),
        "after": after,
        "endpoint": read(folder, "endpoint.json"),
        "wandb": read(folder, "wandb.json"),
        "trackers_off": read(folder, "trackers.json"),
        "degraded": read(folder, "degraded.json"),
        "caveats": read(folder, "caveats.json"),
        "starting": read(folder, "starting.json"),
        "device": read(folder, "device.json"),
        "stop": has(folder, "stop"),
        "checkpoint": newest_checkpoint(folder),
        "metrics": recent_metrics(os.path.join(folder, "metrics.jsonl"), has(folder, "training_perf")),
    }
    if proc and proc.get("attempt", 1) > 1 and has(folder, "training_perf"):  # rank 0, after a restart
        facts["resumed"] = last_resumed(os.path.join(folder, "metrics.jsonl"))
    if script := read(folder, SCRIPT_STATE):
        facts["script"] = script
    if interruptions := read(folder, INTERRUPTIONS):
        facts["interruptions"] = interruptions
    if agent_alive and (waiting := read(folder, WAITING)) and (agent.get("queued") or waiting.get("again")):
        facts["again" if waiting.get("again") else "queue"] = waiting["reason"]
    if has(os.path.dirname(folder), STOPPED_ELSEWHERE):
        facts["stopped_elsewhere"] = True
        facts["stopped_by"] = (read(os.path.dirname(folder), STOPPED_ELSEWHERE) or {}).get("by", "")
    if ended and ended["code"] == 0:
        return facts
    facts["skipped_checkpoint"] = (read(folder, SKIPPED) or {}).get("reason", "")
    facts["unresumable"] = (read(folder, UNRESUMABLE) or {}).get("reason", "")
    facts["resume_check"] = read(folder, RESUME_CHECK) or {}
    facts["checkpoint_plan"] = read(folder, CHECKPOINT_PLAN) or CheckpointPlan()
    facts["checkpoint_times"] = _checkpoint_times(os.path.join(folder, CHECKPOINTS))
    if not (proc_alive or agent_alive):
        with suppress(OSError):
            disk = os.statvfs(folder)
            facts["disk_full"] = disk.f_blocks > 0 and disk.f_bavail * disk.f_frsize < FULL_BYTES
    return facts


def _checkpoint_times(folder: str) -> dict[str, float]:
    times = {}
    with suppress(OSError):  # The oldest may be deleted meanwhile, so it comes last.
        for step in sorted(checkpoint_steps(os.listdir(folder)), reverse=True):
            times[str(step)] = os.path.getmtime(os.path.join(folder, "%d.checkpoint" % step))
    return times


def checkpoint_steps(paths: Iterable[str]) -> set[int]:
    """Return the steps of the checkpoints among some files."""
    names = (os.path.splitext(os.path.basename(path)) for path in paths)
    return {int(step) for step, suffix in names if suffix == ".checkpoint" and step.isdecimal()}


def newest_checkpoint(folder: str) -> int | None:
    """Return the highest step of the checkpoints of a process; None if it has none."""
    try:
        return max(checkpoint_steps(os.listdir(os.path.join(folder, CHECKPOINTS))), default=None)
    except OSError:
        return None


def progress_of(folder: str) -> int | None:
    """Return the step from which a process may continue: that of its newest checkpoint, or a script's last round."""
    newest = newest_checkpoint(folder)
    return (read(folder, SCRIPT_STATE) or {}).get("reached") if newest is None else newest


def requested_checkpoint(folder: str) -> int | None:
    """Like `progress_of`, but None if the process writes only default checkpoints."""
    return None if (read(folder, "agent.json") or {}).get("default_checkpoints") else progress_of(folder)


def runs_command(words: list[str]) -> int:
    """Run `runs FOLDER`, which prints `described_runs`."""
    answer(described_runs(words[0]))
    return 0


def described_runs(folder: str) -> dict[str, Any]:
    """Return the description and configuration of each run in the folder of a job or study, by relative path."""
    found = {}
    for pattern in ("*", "*=*/*"):
        for path in glob.glob(os.path.join(glob.escape(folder), pattern, DESCRIPTION)):
            run_dir = os.path.dirname(path)
            with suppress(OSError, ValueError), open(os.path.join(run_dir, "config.yaml"), encoding="utf-8") as config:
                server = os.path.join(run_dir, "ps")
                is_open = is_alive(run_dir) or (has(server, "agent.json") and not has(server, "exit.json"))
                found[os.path.relpath(run_dir, folder)] = {
                    "about": read(path),
                    "config": config.read(),
                    "open": is_open,
                }
    return found


def digest_command(folders: list[str]) -> int:
    """Run `digest FOLDER...`, which prints {folder: {file: [size, SHA-256]}} for the files that `collect` copies."""
    import hashlib  # slow to import, and `look` does not need it

    digests: Digests = {folder: {} for folder in folders}
    for folder in folders:
        patterns = [os.path.join(glob.escape(folder), pattern) for pattern in COLLECTED]
        for path in sorted(path for pattern in patterns for path in glob.glob(pattern, recursive=True)):
            name = os.path.relpath(path, folder)
            if name not in PRIVATE and os.path.isfile(path) and not os.path.islink(path):
                with open(path, "rb") as file:
                    data = file.read()
                digests[folder][name] = len(data), hashlib.sha256(data).hexdigest()
    answer(digests)
    return 0


def inventory_command(words: list[str]) -> int:
    """Run `inventory CODE RUNS`, for the folder of snapshots and the folder of runs."""
    from .survey import submitter_of_run  # Its imports would slow down `look`.

    folder, runs = map(glob.escape, words)
    code = _describe(glob.glob(folder + "/*") + glob.glob(folder + "/.*"))  # hidden: partly unpacked snapshots
    users = _users(runs, words[0])
    for path in code:
        code[path]["users"] = sorted(users.get(path, ()))
    node, stored, marked = os.uname().nodename, _describe(_in_runs(runs)), marked_runs()
    submitters = {run_id: submitter_of_run(words[1], run_id) for run_id in marked}
    answer(Inventory(code=code, used=sorted(users), runs=stored, marked=marked, submitters=submitters, node=node))
    return 0


def _in_runs(runs: str, *pattern: str) -> list[str]:
    """Return the paths that match a pattern in all run directories, JOB/RUN_ID and STUDY/CELL/RUN_ID."""
    return [
        path
        for job in ("*", os.path.join("*", "*=*"))
        for path in glob.iglob(os.path.join(runs, job, "*", *pattern))
        if "=" not in os.path.basename(path)
    ]


def _users(runs: str, code: str) -> dict[str, set[str]]:
    """Return the run directories that use each snapshot and each virtual environment."""
    found: dict[str, set[str]] = {}
    for path in _in_runs(runs, "code.json"):  # on the submitter, which keeps the code of runs on other hosts
        if digest := (read(path) or {}).get("digest"):
            found.setdefault(os.path.join(code, digest), set()).add(os.path.dirname(path))
    for path in _in_runs(runs, "*", "agent.json"):
        order: Order = read(path) or Order()
        if "cwd" in order:
            for folder in (order["cwd"], *(word.rpartition("/bin/")[0] for word in order.get("argv", [])[:1])):
                found.setdefault(folder, set()).add(os.path.dirname(os.path.dirname(path)))
    return found


def _describe(paths: Iterable[str]) -> dict[str, Stored]:
    found: dict[str, Stored] = {}
    for path in paths:
        try:
            status = os.lstat(path)
        except OSError:  # removed meanwhile
            continue
        file = [path, status.st_ino, status.st_ctime_ns]
        found[path] = {"bytes": size(path), "age": time.time() - status.st_mtime, "file": file}
    return found


def size(path: str) -> int:
    """Return the size of a file or a folder in bytes, without following links; 0 if it is gone."""
    try:
        if os.path.islink(path) or not os.path.isdir(path):
            return os.lstat(path).st_size
        return sum(size(entry.path) for entry in os.scandir(path))
    except OSError:
        return 0
