"""The privacy that runs have spent, for tables and plots."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper.config.bounds.privacy import mechanism, noise_source
from kuiper.results.notes import Note

Entries = Sequence[Mapping[str, Any]]
RECORDED = ("epsilon", "noise_multiplier", "repeated_rounds")
TUNING_NOT_COVERED = Note("tuning", "Epsilon is that of one run. It does not include the privacy cost of tuning.")
_TEXTS = {
    "seed": "took their noise from the seed: epsilon does not hold against anyone who knows it",
    "overspent": "repeated rounds after a resume, and spent a larger epsilon than planned",
    "shortened": "repeated rounds after a resume, and trained for fewer rounds to stay within the target epsilon",
}


def privacy_by_round(events: Entries) -> dict[int, dict[str, float]]:
    """Return epsilon and the numbers beside it after each round of a record, from round 0; {} without an epsilon."""
    steps = [event for event in events if event.get("event") == "step" and event.get("epsilon") is not None]
    found = {event["step"]: {name: event[name] for name in RECORDED if name in event} for event in steps}
    return {0: {"epsilon": 0.0}, **found} if found else {}


def privacy_notes(runs: Mapping[Path, tuple[Mapping[str, Any], Entries]]) -> list[Note]:
    """Return what a table must say about private runs, given the `conf` and the evaluations of each."""
    found: dict[str, list[Path]] = {cause: [] for cause in _TEXTS}
    for folder, (conf, evaluations) in runs.items():
        if noise_source(conf) == "seed":
            found["seed"].append(folder)
        if evaluations and evaluations[-1].get("repeated_rounds"):
            found["shortened" if (mechanism(conf) or {}).get("epsilon") else "overspent"].append(folder)
    return [
        Note("privacy", f"{len(some)} of {len(runs)} runs {_TEXTS[cause]}.", some)
        for cause, some in found.items()
        if some
    ]
