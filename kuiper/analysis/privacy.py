"""The privacy that runs have spent, for tables and plots."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper.results.notes import Note

Entries = Sequence[Mapping[str, Any]]
RECORDED = ("epsilon", "noise_multiplier", "repeated_rounds")
TUNING_NOT_COVERED = Note("tuning", "Epsilon is that of one run. It does not include the privacy cost of tuning.")
_TEXTS = {
    "seed": "took noise and cohorts from the seed: epsilon does not hold against anyone who knows it",
    "system": "took noise and cohorts from the operating system, and cannot be reproduced",
    "overspent": "repeated rounds after a resume, and spent a larger epsilon than planned",
    "shortened": "repeated rounds after a resume, and trained for fewer rounds to stay within the target epsilon",
}


def privacy_by_round(events: Entries) -> dict[int, dict[str, float]]:
    """Return epsilon and the numbers beside it after each round of a record, from round 0; {} without an epsilon."""
    steps = [event for event in events if event.get("event") == "step" and event.get("epsilon") is not None]
    found = {event["step"]: {name: event[name] for name in RECORDED if name in event} for event in steps}
    return {0: {"epsilon": 0.0}, **found} if found else {}


def privacy_notes(runs: Mapping[Path, tuple[Mapping[str, Any], Entries]]) -> list[Note]:
    """Return what a table must say about runs with `central_dp`, given the `conf` and the evaluations of each."""
    found: dict[str, list[Path]] = {cause: [] for cause in _TEXTS}
    for folder, (conf, evaluations) in runs.items():
        if "central_dp" in conf and evaluations and "noise_multiplier" in evaluations[-1]:
            found[conf["central_dp"]["randomness"]].append(folder)
            if evaluations[-1].get("repeated_rounds"):
                found["overspent" if conf["central_dp"]["epsilon"] is None else "shortened"].append(folder)
    return [
        Note("privacy", f"{len(some)} of {len(runs)} runs {_TEXTS[cause]}.", some)
        for cause, some in found.items()
        if some
    ]
