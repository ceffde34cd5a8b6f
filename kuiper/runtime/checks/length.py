"""Find out whether the length of a run has entered its steps, in which case it cannot be trained longer."""

import inspect
import re
from collections.abc import Iterable
from contextlib import suppress

import numpy as np

from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.parts import JobParts
from kuiper.runtime.build.optimizer import build_schedule
from kuiper.runtime.build.settings import Settings

PROBES = 8
"""Steps at which a finished run tries its schedule with another length."""


def length_dependence(settings: Settings, job: JobParts, algorithm: Algorithm) -> str:
    """Return why a longer run would differ within the steps of this one; '' if it would not."""
    if reason := algorithm._length_dependence():
        return reason
    facts = job.learner.model.step.facts
    if facts.key == "train_step" and "step" in facts.takes and not settings.values.evaluate:
        return "train_step gets the last step as its `step` when it computes the test loss"
    for kind in type(algorithm).__mro__:
        with suppress(OSError, TypeError):  # it has no source
            if not kind.__module__.startswith("kuiper.") and re.search(r"job\.steps\b", inspect.getsource(kind)):
                return f"the algorithm {kind.__name__} reads job.steps"
    probes = np.unique(np.linspace(0, job.steps - 1, PROBES).astype(int)).tolist()
    for length in (2 * job.steps + 1, job.steps + 1):
        with suppress(Exception):  # of any kind: the schedule may be the user's own
            return schedule_difference(settings, job, length, probes)
    return "its schedule cannot run for longer"


def schedule_difference(settings: Settings, job: JobParts, length: int, steps: Iterable[int]) -> str:
    """Return a reason if a run of another length has another learning rate at any of `steps`, counted from 0."""
    if job.ending.schedule is not None:  # it follows a metric
        return ""
    other = build_schedule(settings, job.learner, job.optimizer, length)
    if any(other(step, length) != job.schedule(step, job.steps) for step in steps):
        return f"the schedule {settings.conf['schedule']['_name_']} depends on the length"
    return ""
