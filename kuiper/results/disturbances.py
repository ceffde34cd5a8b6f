"""Rollbacks, resumes, moves and stalls of a run, derived from rank 0's metrics.jsonl. They affect times, not scores."""

import math
import pickle
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper.files import plain_pickle

ROLLBACK, RESUME, MOVE, STALL = "rollback", "resume", "move", "stall"
FORK = "fork"
"""The cause of the `resumed` line with which a fork or a replay begins. It is not a disturbance."""
STALL_SECONDS = 10.0
"""A step has stalled if it takes this much longer than twice the 90th percentile of the run's steps."""
MOST_SHOWN = 3

Disturbance = dict[str, Any]
"""`kind`, and `step`, the last step before it. A stall also has `seconds`, and a move has `before` and `after`."""


def disturbances(events: Iterable[Mapping[str, Any]], virtual: bool) -> list[Disturbance]:
    """Return the disturbances in a record, ordered by step. A virtual clock cannot be disturbed."""
    if virtual:
        return []
    found: list[Disturbance] = []
    durations: dict[int, float] = {}
    step, time = 0, 0.0
    for event in events:
        kind = event.get("event")
        if kind == "resumed" and event.get("cause") != FORK:
            found.append({"kind": event.get("cause", RESUME), "step": event["step"]})
        elif kind == "moved":
            found.append({"kind": MOVE, **{key: event[key] for key in ("step", "before", "after")}})
        elif kind == "step" and (now := train_clock_of(event)) is not None:
            durations[step] = now - time
            step, time = event["step"], now
    usual = sorted(durations.values())[int(0.9 * (len(durations) - 1))] if durations else 0.0
    for step, seconds in durations.items():
        if seconds > 2 * usual + STALL_SECONDS:
            found.append({"kind": STALL, "step": step, "seconds": seconds - usual})
    return sorted(found, key=lambda each: each["step"])


def train_clock_of(line: Mapping[str, Any]) -> float | None:
    """Return the `train_clock` of a step. Before 0.6, which added the phase `checkpoint`, that was a user's number."""
    return line.get("train_clock") if "checkpoint" in line else None


def affecting(found: Iterable[Disturbance], step: float) -> list[Disturbance]:
    """Return the stalls and moves that the time at a step includes. The clock leaves out rollbacks and resumes."""
    return [each for each in found if each["kind"] in (STALL, MOVE) and each["step"] < step]


def disturbances_text(found: Sequence[Disturbance], unit: str = "step") -> str:
    """Return a text such as "stalled for 44 s after step 7, moved from a to b after step 20"."""
    more = [f"{len(found) - MOST_SHOWN} more"] if len(found) > MOST_SHOWN else []
    return ", ".join([*(f"{_text(each)} {unit} {each['step']}" for each in found[:MOST_SHOWN]), *more])


def disturbance_lines(training_perf: Path, unit: str) -> list[str]:
    """Return a line about the stalls and moves in a training_perf, if it is readable and has any."""
    try:
        found = affecting(plain_pickle.loads(training_perf.read_bytes()).get("disturbances", ()), math.inf)
    except OSError, pickle.UnpicklingError:
        return []
    return [f"disturbed time: {disturbances_text(found, unit)}"] if found else []


def _text(disturbance: Disturbance) -> str:
    if disturbance["kind"] == STALL:
        return f"stalled for {disturbance['seconds']:.0f} s after"
    if disturbance["kind"] == MOVE:
        changes = [
            f"from {old['host']} to {new['host'] if new['host'] != old['host'] else 'its ' + new['device']}"
            for old, new in zip(disturbance["before"], disturbance["after"], strict=True)
            if old != new
        ]
        return f"moved {' and '.join(dict.fromkeys(changes))} after"
    return "rolled back to" if disturbance["kind"] == ROLLBACK else "resumed after"
