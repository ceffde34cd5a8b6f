"""A look at processes: their folders, and the process table."""

from __future__ import annotations

import json
import os
import time
from typing import Any

from .files import end_of_record, read
from .folders import away
from .processes import alive, boot_id
from .series import run_before


def main(folders: list[str]) -> int:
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
