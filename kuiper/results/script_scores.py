"""The scores in a script's metrics.jsonl. Only a round with the primary metric has an evaluation."""

import math
import re
from collections.abc import Iterable, Mapping
from typing import Any

from kuiper._base.score.names import TRAINING_LOSS

Scores = dict[str, float]
_NO_SCORES = ("event", "time", "step", "round", "clock", "wall", "digest", "score", "diverged", "non_finite")


def is_numbered(patterns: Iterable[str]) -> bool:
    """Return True if the patterns of `script.scores` read the round. Otherwise each score counts its own rounds."""
    return any(re.search(r"\{step\s*[*+}-]", pattern) for pattern in patterns)


def scores_of(event: Mapping[str, Any]) -> Scores:
    """Return the scores of an event by name, with NaN for those that were not finite."""
    if event.get("event") in ("step", "late"):
        event = event.get("logged", {}) | ({TRAINING_LOSS: event["loss"]} if "loss" in event else {})
    return {name: math.nan if value is None else value for name, value in event.items() if name not in _NO_SCORES}


def scores_by_round(events: Iterable[Mapping[str, Any]]) -> dict[int, Scores]:
    """Return all scores of each round, in the order of the rounds."""
    found: dict[int, Scores] = {}
    for event in events:
        if event.get("event") in ("step", "late", "evaluation"):
            found.setdefault(event["step"], {}).update(scores_of(event))
    return dict(sorted(found.items()))


def last_scores(rounds: Iterable[Mapping[str, Any]]) -> Scores:
    """Return the last value of each score. A script need not print them all in its last round."""
    last: dict[str, Any] = {}
    for scores in rounds:
        last |= scores
    return scores_of(last)
