"""Announcements of what kuiper inferred about a job, each with the key that changes it.

Any module announces with `logging.getLogger("kuiper.inferred").info(text)`. The log marks such a line as `inferred`,
and `check --build`, `run` and `--follow` show it once.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from kuiper._base.score.names import is_maximized, is_minimized
from kuiper.data import Dataset
from kuiper.data.silos import ClientData
from kuiper.tasks import Task

_MAJORITY = 0.6  # share of the training samples; a smaller one is about balanced


def _mark(record: logging.LogRecord) -> bool:
    """Mark a record for readers of the log. Drop it while kuiper's warnings are turned off, as in the self-check."""
    record.inferred = True
    return logging.getLogger("kuiper").isEnabledFor(logging.WARNING)


log = logging.getLogger("kuiper.inferred")
log.setLevel(logging.INFO)
log.addFilter(_mark)


def announce_scoring(conf: Mapping[str, Any], task: Task, data: Dataset) -> None:
    """Log the direction of the primary metric and the positive class, unless the spec or the task fixes them."""
    if source := getattr(task, "direction_source", ""):
        _announce_direction(task.leading.name, task.leading.lower_is_better, source)
    group = conf.get("task", {})
    if group.get("_target_") == "kuiper.tasks.binary.Binary" and group.get("positive") is None:
        _announce_positive_class(data, listed=bool(conf["dataset"].get("classes")))


def _announce_direction(name: str, lower: bool, source: str) -> None:
    other = f"`primary_metric: {{{name}: {'max' if lower else 'min'}}}`"
    if source == "name" and not (is_minimized(name) or is_maximized(name)):
        message = "primary_metric: %s has no known direction, so higher counts as better; write %s or `{%s: max}`"
        log.warning(message, name, other, name)
    else:
        better = "lower" if lower else "higher"
        log.info("%s %s is better, according to its %s; %s changes that", better, name, source, other)


def _announce_positive_class(data: Dataset, listed: bool) -> None:
    negative, positive = map(repr, data.names) if len(data.names) == 2 else ("0", "1")
    remedy = f"`task: {{binary: {{positive: 0}}}}` makes it {negative}"
    has_all_labels = not isinstance(data, ClientData) or len(data.silos.hosted) == len(data.silos.reports)
    if has_all_labels and (share := data.labels.double().mean().item()) >= _MAJORITY:
        log.warning(
            "task: the positive class is %s, with %.0f%% of the training samples, so always predicting it gives "
            "an F1 of %.3f; %s, and `positive: 1` keeps it",
            positive, 100 * share, 2 * share / (1 + share), remedy,
        )  # fmt: skip
    elif not listed and positive.strip("'").lower() not in ("1", "true"):
        log.info("the positive class is %s; %s", positive, remedy)
