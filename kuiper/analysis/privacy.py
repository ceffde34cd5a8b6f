"""The privacy that runs have spent, for tables and plots."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

Entries = Sequence[Mapping[str, Any]]
RECORDED = ("epsilon", "noise_multiplier", "repeated_rounds")
TUNING_NOT_COVERED = "Epsilon is that of one run. It covers neither the other candidates nor the scores that chose it."


def privacy_by_round(events: Entries) -> dict[int, dict[str, float]]:
    """Return epsilon and the numbers beside it after each round of a record, from round 0; {} without an epsilon."""
    steps = [event for event in events if event.get("event") == "step" and event.get("epsilon") is not None]
    found = {event["step"]: {name: event[name] for name in RECORDED if name in event} for event in steps}
    return {0: {"epsilon": 0.0}, **found} if found else {}


def privacy_notes(runs: Sequence[tuple[Mapping[str, Any], Entries]]) -> list[str]:
    """Return what a table must say about runs with `central_dp`, given the `conf` and the evaluations of each."""
    private = [
        (conf["central_dp"], evaluations[-1])
        for conf, evaluations in runs
        if "central_dp" in conf and evaluations and "noise_multiplier" in evaluations[-1]
    ]
    resumed = [choice for choice, last in private if last.get("repeated_rounds")]
    sources = [choice["randomness"] for choice, _ in private]
    counts = {
        "took noise and cohorts from the seed: epsilon does not hold against anyone who knows it": sources.count(
            "seed"
        ),
        "took noise and cohorts from the operating system, and cannot be reproduced": sources.count("system"),
        "repeated rounds after a resume, and spent a larger epsilon than planned": sum(
            choice["epsilon"] is None for choice in resumed
        ),
        "repeated rounds after a resume, and trained for fewer rounds to stay within the target epsilon": sum(
            choice["epsilon"] is not None for choice in resumed
        ),
    }
    return [f"{count} of {len(runs)} runs {text}." for text, count in counts.items() if count]
