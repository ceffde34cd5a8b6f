"""Phases of a step, and the mean time of each according to a metrics.jsonl."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

PHASES = ("compute", "wait", "aggregate", "communicate", "evaluate", "checkpoint", "read")
"""Phases whose seconds a process writes into each line of a step."""
PHASE_TIMES = {f"seconds/{name}": name for name in PHASES}
"""The names under which tables show the mean time of each phase."""
_ADDED = {"checkpoint", "read"}  # in 0.6
OTHER = "other"
"""The rest of a step; of a worker it includes the time until a server asks for the next row."""


@dataclass(frozen=True)
class StepTime:
    """Mean wall time of a step of one process.

    Attributes:
        steps: number of steps of the mean.
        seconds: of a whole step, from its predecessor's last line to its own.
        phases: seconds of each of `PHASES` and `OTHER` in it.
    """

    steps: int
    seconds: float
    phases: dict[str, float]

    @property
    def shares(self) -> dict[str, float]:
        """Part of a step that each phase takes; they sum to 1."""
        whole = sum(self.phases.values())
        return {name: value / whole if whole else 0.0 for name, value in self.phases.items()}


def step_time(events: Iterable[Mapping[str, Any]]) -> StepTime | None:
    """Return the mean time of the steps among the lines of one metrics.jsonl; None where it has too few.

    The first two steps after a start or resume are left out: in them this process, and those that it waits for, set up.
    Of lines that begin in the middle of a run the first only says when the next step begins. A process that serves
    several servers writes several lines for a step, and those of two steps may alternate.
    """
    totals = dict.fromkeys(PHASES, 0.0)
    steps, seconds, before = 0, 0.0, 0.0
    left_out, last = 1, None
    counts = False
    for event in events:
        if event.get("event") in ("start", "resumed"):
            left_out, last = 2, None
        if event.get("event") != "step" or not {"step", "time", *PHASES} - _ADDED <= event.keys():
            continue
        if last is None or event["step"] > last:
            counts = not left_out
            left_out = max(0, left_out - 1)
            steps += counts
            last = event["step"]
        if counts:
            seconds += max(0.0, event["time"] - before)
            for name in PHASES:
                totals[name] += event.get(name, 0.0)
        before = event["time"]
    if not steps:
        return None
    phases = {name: total / steps for name, total in totals.items()}
    return StepTime(steps, seconds / steps, phases | {OTHER: max(0.0, (seconds - sum(totals.values())) / steps)})
