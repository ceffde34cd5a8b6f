"""Absences of nodes that make a run degraded, derived from the events of metrics.jsonl of any release."""

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Any

FILE = "degraded.json"
"""A process keeps {"absences": [...]} there, so that `status` need not read all its events."""
EVENTS = ("start", "resumed", "gone", "joined", "reassigned")
"""Events that may change the absences."""
MOST_SHOWN = 3

Absence = dict[str, Any]
"""rank, nodes, reason, missing_from, back_at, state_reset and moved; see docs/record.md."""


def absences(events: Iterable[Mapping[str, Any]]) -> list[Absence]:
    """Return the absences in the record of one process. A loss that no later step follows has cost nothing."""
    found: list[Absence] = []
    recent: list[Absence] = []  # no step has followed them yet
    away: dict[int, Absence] = {}
    step, complete_step, num_workers = 0, None, None
    for event in events:
        kind, rank = event.get("event"), event.get("rank", 0)
        if kind == "start":
            num_workers = event.get("num_workers")
        elif kind == "step" or (kind == "evaluation" and "peers" in event):
            step, found, recent = event["step"], [*found, *recent] if recent else found, []
            complete_step = step if num_workers and event.get("rows") == num_workers else None
        elif kind == "gone" and rank:
            away[rank] = {
                "rank": rank, "nodes": event["nodes"], "reason": event["reason"], "missing_from": step + 1,
                "back_at": None, "state_reset": False, "moved": False,
            }  # fmt: skip
            recent.append(away[rank])
        elif kind == "reassigned":
            for absence in away.values():
                absence["moved"] |= not set(absence["nodes"]).isdisjoint(event["nodes"])
        elif kind == "joined" and rank in away:
            absence = away.pop(rank)
            absence |= {"back_at": event["step"], "state_reset": event.get("state_reset")}
            # A process may be lost after its update has arrived, but before that step is recorded.
            if event["step"] == absence["missing_from"] + 1 and (event.get("awaited") or complete_step):
                absence["missing_from"] = event["step"]
        elif kind == "resumed":
            for absence in away.values():
                absence["back_at"] = event["step"] + 1
            step, recent, away = event["step"], [], {}
    return [one for one in found if one["back_at"] != one["missing_from"] or one["state_reset"] is not False]


def merged(by_process: Iterable[Sequence[Absence]]) -> list[Absence]:
    """Join the absences that processes have seen, rank 0 first. Peers add those that rank 0 could still reach."""
    found: list[Absence] = []
    for seen in by_process:
        ranks = {absence["rank"] for absence in found}
        found += [absence for absence in seen if absence["rank"] not in ranks]
    return found


def absences_in(run_dir: Path) -> list[Absence]:
    """Return the absences of a run from the records that are in its directory."""
    paths = sorted(run_dir.glob("*/metrics.jsonl"), key=lambda path: (path.parent.name != "ps", path))
    return merged(map(_recorded, paths))


def _recorded(path: Path) -> list[Absence]:
    events = []
    data = path.read_bytes()
    for line in data.splitlines() if b'"gone"' in data else ():
        with suppress(ValueError):  # it is being written
            events.append(json.loads(line))
    return absences(events)


def degraded_text(found: Sequence[Absence], unit: str = "step") -> str:
    """Return "degraded: nodes 2-3 missing from step 1", or "" without absences."""
    more = [f"{len(found) - MOST_SHOWN} more"] if len(found) > MOST_SHOWN else []
    return "degraded: " + ", ".join([*(_text(one, unit) for one in found[:MOST_SHOWN]), *more]) if found else ""


def nodes_text(nodes: Sequence[int]) -> str:
    """Return "node 2" or "nodes 2-3+5"."""
    spans = [[node for _, node in run] for _, run in groupby(enumerate(nodes), lambda at: at[1] - at[0])]
    listed = "+".join(f"{span[0]}-{span[-1]}" if len(span) > 1 else str(span[0]) for span in spans)
    return f"node{'s' * (len(nodes) > 1)} {listed}"


def _text(absence: Absence, unit: str) -> str:
    who, first, back = nodes_text(absence["nodes"]), absence["missing_from"], absence["back_at"]
    if first is None:
        return f"process {absence['rank']} {absence['reason']}"
    if back is None:
        return f"{who} {'moved to other processes' if absence['moved'] else 'missing'} from {unit} {first}"
    reset = " and lost state" if absence["state_reset"] else ""
    if back <= first:
        return f"{who} restarted at {unit} {back}{reset}"
    return f"{who} missed {unit}{f's {first}-{back - 1}' if back - 1 > first else f' {first}'}{reset}"
