"""The record of a run that ended before its last step, in the `end` event of rank 0 and in training_perf."""

from collections.abc import Mapping, Sequence
from typing import Any

EarlyEnd = dict[str, Any]
"""cause (stop_at, patience or pause), reason, step, and the steps of the full run."""
HELD: EarlyEnd = {"cause": "pause", "reason": "", "step": 0, "steps": None}
"""The ledger's entry for a run that is staged, and starts only if a race needs it."""


def early_end_in(events: Sequence[Mapping[str, Any]]) -> EarlyEnd | None:
    """Return the early end among the last events of a record; None if the run goes on, or ran to its last step."""
    progress = (event for event in reversed(events) if event.get("event") in ("step", "resumed", "end"))
    return next((event.get("early_end") for event in progress), None)


def is_paused(end: EarlyEnd | None) -> bool:
    """Return True if the run is not finished, and can be resumed."""
    return end is not None and end["cause"] == "pause"


def is_held(end: EarlyEnd | None) -> bool:
    """Return True if the run has not started, because no race has needed it yet. It also counts as paused."""
    return end == HELD


def early_end_text(end: EarlyEnd | None, unit: str = "step") -> str:
    """Return "ended early at step 40 of 100: top_1 reached 90", "paused at step 40 of 100", or "" for None."""
    if end is None:
        return ""
    if is_held(end):
        return "not started"
    where = f"at {unit} {end['step']}" + (f" of {end['steps']}" if end["steps"] else "")  # A script has no length.
    return f"paused {where}" if is_paused(end) else f"ended early {where}: {end['reason']}"
