"""Detect segmentation runs whose scores counted the wrong pixels."""

import re

from kuiper.results.corrections.detectors import NO, POSSIBLY, YES, Affected, own_step, yes_if
from kuiper.results.corrections.stored_run import StoredRun

_MAY_IGNORE_A_CLASS = re.compile(r"ignore_index\b(?!\s*=\s*(255\b|-|True\b|False\b))")


def scored_ignored_pixels(run: StoredRun) -> Affected:
    """Only an index among the classes gave wrong scores. A pixel with another one, such as 255, stopped the job."""
    if not run.mentions("segmentation") or run.choice("task").get("ignore_index") != -100:
        return NO
    loss = run.choice("loss")
    is_torchs = loss.get("_target_", "torch.").startswith("torch.")  # Another may only skip the channel of that class.
    if isinstance(index := loss.get("ignore_index"), int):
        return min(yes_if(0 <= index < 255), YES if is_torchs else POSSIBLY)
    if is_torchs and not own_step(run):
        return NO
    sources = run.own_sources()
    return POSSIBLY if not sources or any(map(_MAY_IGNORE_A_CLASS.search, sources)) else NO


def scored_only_background(run: StoredRun) -> Affected:
    """With one output channel, a job ran only if it ignored the foreground. The cross entropy of one class is 0."""
    if not run.mentions("segmentation"):
        return NO
    first = next(run.events("evaluation"), {})
    is_trivial = run.choice("task").get("ignore_index") == 1 or first.get("loss") == 0
    return yes_if(is_trivial and all(each.get("mean_iou") == 100 for each in (first, *run.events("evaluation"))))
