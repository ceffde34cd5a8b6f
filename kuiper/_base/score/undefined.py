"""Means of scores that can be undefined, such as the AUC of a set with one class. NaN stands for undefined."""

import logging
import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

log = logging.getLogger(__name__)


def has_diverged(scores: Mapping[str, Any]) -> bool:
    """Return True if a loss is NaN because of the model. A set in which no target counts has no accuracy either."""
    return math.isnan(scores.get("loss", 0.0)) and not math.isnan(scores.get("top_1", 0.0))


def mean_of_defined(each: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the mean of each score over several evaluations, and `NAME_left_out` where it is undefined in some.

    Nothing is left out if a model has diverged. Scores per class give lists.
    """
    diverged = any(map(has_diverged, each))
    mean: dict[str, Any] = {}
    for name in dict.fromkeys(name for scores in each for name in scores):
        values = np.array([scores[name] for scores in each if name in scores])
        counted = ~np.isnan(values) | diverged
        with np.errstate(invalid="ignore"):
            mean[name] = (np.where(counted, values, 0).sum(0) / counted.sum(0)).tolist()
        if not counted.all():
            mean[f"{name}_left_out"] = (~counted).sum(0).tolist()
    return mean


def mean_over_nodes(each: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return `mean_of_defined`, with a score that a node lacks counted as undefined there."""
    undefined = {name: math.nan for scores in each for name in scores}
    return mean_of_defined([{**undefined, **scores} for scores in each])


def warn_once(owner: object, subject: str, message: str) -> None:
    """Log the first warning about a subject for as long as `owner` lives, and not again at each evaluation."""
    warned = vars(owner).setdefault("_warned_of", set())
    if log.isEnabledFor(logging.WARNING) and subject not in warned:
        warned.add(subject)
        log.warning("%s", message)
