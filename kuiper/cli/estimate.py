"""Time and bytes of the jobs that a submit would run, from earlier runs and from some steps on this machine."""

import json
import random
from collections.abc import Mapping, Sequence
from contextlib import suppress
from statistics import fmean
from typing import Any, NamedTuple

from kuiper import registry
from kuiper.agent.peaks import Peak
from kuiper.cluster.prepare.compose import compose_checked
from kuiper.cluster.prepare.trial_build import build_once
from kuiper.cluster.study.finding import Finding, Need
from kuiper.errors import RecordError
from kuiper.record.perf import load_perf

MEASURED = 8
"""Kinds of jobs that are measured at most; jobs of one kind differ in their seed only."""
EARLIER, HERE, OTHERS = "earlier runs", "steps simulated here", "the mean of other jobs"


class Estimate(NamedTuple):
    """Seconds that a job takes, bytes that its nodes move, the source of both, and its memory if that was measured."""

    seconds: float
    bytes: float
    source: str
    peak: Peak | None = None


def estimates(found: Sequence[Finding], configs: Sequence[Mapping[str, Any]], measure: bool) -> list[Estimate | None]:
    """Return an estimate for each job; None for those that would not start, and for all where nothing is known.

    Args:
        measure: simulate some steps of jobs whose kind has not run before.

    Raises:
        SpecError: such a simulation fails.
    """
    starts = [one.need in (Need.NEW, Need.AGAIN) for one in found]
    if not any(starts):
        return [None] * len(found)
    kinds = [json.dumps(config["conf"] | {"seed": None}) for config in configs]
    known: dict[str, Estimate] = {}
    for kind, one, config in zip(kinds, found, configs, strict=True):
        if kind not in known and (earlier := _earlier(one, config)):
            known[kind] = earlier
    new = {kind: one.spec for kind, one, left in zip(kinds, found, starts, strict=True) if left and kind not in known}
    for kind in random.Random(0).sample(list(new), min(MEASURED, len(new))) if measure else ():
        built = build_once(new[kind], compose_checked(new[kind], simulate=True), parts=["steps"])
        known[kind] = Estimate(built["seconds"], built["bytes"], HERE, Peak(*built["peak"]))
    each = known.values()
    mean = Estimate(fmean(one.seconds for one in each), fmean(one.bytes for one in each), OTHERS) if known else None
    return [known.get(kind, mean) if left else None for kind, left in zip(kinds, starts, strict=True)]


def _earlier(found: Finding, config: Mapping[str, Any]) -> Estimate | None:
    """Return what a run of the same configuration took; None without its record on this machine."""
    if found.job and found.seconds:
        with suppress(RecordError, KeyError):  # not collected, or of a version that did not count bytes
            perf = load_perf(found.job.paths.process(found.job.processes[0].name).training_perf)["perf"]
            last = perf[max(perf, default=0)]
            if not found.job.kind.has_settings:  # Its traffic is not known.
                return Estimate(found.seconds, 0, EARLIER)
            received = last["bytes_in"] if registry.has_server(config["conf"]["algorithm"]) else 0
            seconds = max(found.seconds, last["wall"])  # the last process of a resumed run has seen only a part
            return Estimate(seconds, last["bytes_out"] + received, EARLIER)
    return None
