"""The cause of a process's end, from its exit.json. Decisions about a run read causes, never the text of an error."""

import re
from collections.abc import Mapping
from typing import Any

from kuiper.agent.protocol import Exit
from kuiper.errors import Cause

GIVEN_UP, REBOOTED = "its host was given up", "the host was rebooted"
"""The reasons that are shown for these causes."""

_ERROR = r"exit code \d+: "
_EARLIER_TEXTS = {
    Cause.KILLED: r"signal \d+",
    Cause.NOT_STARTED: r"not started",
    Cause.DURATION: r"duration: limits\.duration",
    Cause.TIME_LIMIT: r"duration",
    Cause.DIVERGED: _ERROR + r"JobFailed: diverged at ",
    Cause.NO_CHECKPOINT: _ERROR + r"JobFailed: it ended at \w+ \d+, and no checkpoint of it can be used",
    Cause.SERVER_GONE: _ERROR + r"(JobFailed|Unreachable): the server is gone",
    Cause.QUORUM_LOST: _ERROR + r"QuorumLost\b",
    Cause.TOO_MANY_BYZANTINE: _ERROR + r"TooManyByzantine\b",
    Cause.DIFFERENT_DATA: _ERROR + r"DifferentData\b",
    Cause.ERROR: r"exit code ",
    Cause.GIVEN_UP: GIVEN_UP,
    Cause.REBOOTED: REBOOTED,
}
_PROCESS_NAME = re.compile(r"(?:^|; first, |processes failed; )(?:ps|worker)(?:_\d+)?: | ended at its start: ")


def recorded_cause(ended: Exit) -> Cause | None:
    """Return the cause of an end. None means that an earlier release wrote it, and only its text can tell."""
    if ended["reason"] == "stopped" or ended["code"] == 0:
        return Cause.NONE
    if ended["reason"] == "not started":
        return Cause.NOT_STARTED
    if ended["reason"] == "failed" and ended["signal"]:
        return Cause.KILLED
    return named_cause(ended["error_cause"]) if "error_cause" in ended else None


def named_cause(name: str) -> Cause:
    """Return the cause that a file names. One that only a later release knows is a plain error."""
    try:
        return Cause(name)
    except ValueError:
        return Cause.ERROR


def causes_in_text(reason: str) -> frozenset[Cause]:
    """Derive the causes from the reason of a process or a job, for a release before 0.5.0, which recorded none.

    The patterns match only at the beginning of a process's reason, which kuiper wrote, and not in a user's message.
    """
    found = (
        next((cause for cause, pattern in _EARLIER_TEXTS.items() if re.match(pattern, part)), None)
        for part in _PROCESS_NAME.split(reason)
    )
    return frozenset(filter(None, found))


def diverged_in_evaluation(event: Mapping[str, Any]) -> bool:
    """Return True if a `diverged` event is about the test loss. Before 0.5.0, only its text said so."""
    return bool(event["test"]) if "test" in event else "test loss" in event["reason"]
