"""A look at processes: their folders, and the process table."""

from __future__ import annotations

import glob
import json
import os
import time
from collections.abc import Iterable
from typing import Any

from .files import end_of_record, read
from .folders import away, run_before
from .processes import alive, boot_id, marked_runs
from .protocol import PRIVATE


def look_command(folders: list[str]) -> int:
    """Print the `report`."""
    print(json.dumps(report(folders)))
    return 0


def report(folders: list[str]) -> dict[str, Any]:
    """Return {boot_id, time, folders: {folder: facts}}."""
    known: dict[str, tuple[int, str] | None] = {}
    return {"boot_id": boot_id(), "time": time.time(), "folders": {one: facts_of(one, known) for one in folders}}


def facts_of(folder: str, known: dict[str, tuple[int, str] | None]) -> dict[str, Any]:
    """Return the facts about a process: its files, and whether it and its agent live.

    Args:
        known: see `run_before`.
    """
    other = away(folder)  # first: what ends after this has left an exit.json below
    facts: dict[str, Any] = {name: read(os.path.join(folder, name)) for name in ("proc.json", "exit.json", "heartbeat")}
    facts["agent"] = read(os.path.join(folder, "agent.lock"))
    facts["alive"], facts["agent_alive"] = alive(facts["proc.json"]), alive(facts["agent"])
    if not facts["alive"] and not facts["agent_alive"]:  # it may have ended since exit.json was read
        facts["exit.json"] = read(os.path.join(folder, "exit.json"))
    facts["elsewhere"] = None if facts["exit.json"] else other
    facts["staged"] = os.path.exists(os.path.join(folder, "agent.json"))
    waits = facts["agent_alive"] and facts["agent"].get("queued")
    facts["after"] = run_before(read(os.path.join(folder, "agent.json")) or {}, known) if waits else None
    facts["endpoint"] = read(os.path.join(folder, "endpoint.json"))
    facts["wandb"] = read(os.path.join(folder, "wandb.json"))
    facts["degraded"] = read(os.path.join(folder, "degraded.json"))
    facts["starting"] = read(os.path.join(folder, "starting.json"))
    facts["device"] = read(os.path.join(folder, "device.json"))
    facts["stop"] = os.path.exists(os.path.join(folder, "stop"))
    facts["checkpoint"] = newest_checkpoint(os.path.join(folder, "checkpoint"))
    evaluates = os.path.exists(os.path.join(folder, "training_perf"))
    facts["metrics"] = end_of_record(os.path.join(folder, "metrics.jsonl"), evaluates)
    return facts


def newest_checkpoint(folder: str) -> int | None:
    """Return the step of the newest file of a folder of checkpoints, None without one."""
    try:
        names = [name.partition(".checkpoint") for name in os.listdir(folder)]
    except OSError:
        return None
    return max((int(step) for step, suffix, rest in names if suffix and not rest and step.isdigit()), default=None)


COLLECTED = "*", "wandb/offline-run-*/**", "tensorboard/*", "pretrained/**"
"""Files of a process that are brought to the submitter; what wandb has uploaded is not among them."""


def digest_command(folders: list[str]) -> int:
    """Print {folder: {file: [bytes, sha256]}}; no keys, no secrets, no checkpoints."""
    import hashlib  # slow to import, and `look` does not need it

    report: dict[str, dict[str, list[object]]] = {}
    for folder in folders:
        report[folder] = {}
        patterns = [os.path.join(glob.escape(folder), pattern) for pattern in COLLECTED]
        for path in sorted(path for pattern in patterns for path in glob.glob(pattern, recursive=True)):
            name = os.path.relpath(path, folder)
            if name in PRIVATE or not os.path.isfile(path) or os.path.islink(path):
                continue
            with open(path, "rb") as file:
                data = file.read()
            report[folder][name] = [len(data), hashlib.sha256(data).hexdigest()]
    print(json.dumps(report))
    return 0


def size(path: str) -> int:
    """Return the bytes of a file, or of all files below a folder, without following links; 0 for what is removed."""
    try:
        if os.path.islink(path) or not os.path.isdir(path):
            return os.lstat(path).st_size
        return sum(size(entry.path) for entry in os.scandir(path))
    except OSError:
        return 0


def users(runs: str) -> dict[str, set[str]]:
    """Return {folder of code or of an interpreter: run directories whose processes use it}."""
    found: dict[str, set[str]] = {}
    for order in in_runs(runs, "*", "agent.json"):
        try:
            with open(order) as file:
                plan = json.load(file)
            folders = [plan["cwd"], *(word.rpartition("/bin/")[0] for word in plan.get("argv", [])[:1])]
        except (OSError, ValueError, KeyError):
            continue
        for folder in folders:
            found.setdefault(folder, set()).add(os.path.dirname(os.path.dirname(order)))
    return found


def in_runs(runs: str, *below: str) -> list[str]:
    """Return the paths of that pattern in all run directories: JOB/RUN_ID, and STUDY/CELL/RUN_ID."""
    return [
        path
        for job in ("*", os.path.join("*", "*=*"))
        for path in glob.iglob(os.path.join(runs, job, "*", *below))
        if "=" not in os.path.basename(path)
    ]


def about(paths: Iterable[str]) -> dict[str, dict[str, Any]]:
    """Return {path: its bytes, age, and `file`, which is the same only for the same file: hosts may share it}."""
    found = {}
    for path in paths:
        try:
            status = os.lstat(path)
        except OSError:  # removed meanwhile
            continue
        found[path] = {
            "bytes": size(path),
            "age": time.time() - status.st_mtime,
            "file": [path, status.st_ino, status.st_ctime_ns],
        }
    return found


def inventory_command(words: list[str]) -> int:
    """Print the inventory of CODE, the folder of snapshots, and of RUNS, with <job name>/<run id> below it."""
    folder, runs = (glob.escape(path) for path in words)
    code = about(glob.glob(os.path.join(folder, "*")) + glob.glob(os.path.join(folder, ".*")))  # half unpacked ones
    used = users(runs)
    for path in code:
        code[path]["users"] = sorted(used.get(path, ()))
    runs_there = about(in_runs(runs))
    there = {
        "code": code,
        "used": sorted(used),
        "runs": runs_there,
        "marked": marked_runs(),
        "node": os.uname().nodename,
    }
    print(json.dumps(there))
    return 0
