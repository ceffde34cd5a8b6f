"""Describe a learning-rate schedule, and warn if it is far shorter than its job. Imports no torch."""

import runpy
from collections.abc import Callable, Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.config.bounds.own_step import is_constant
from kuiper.config.sizes import Conf
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report

Schedule = Callable[[int, int], float]
Factors = Mapping[int, float]
"""The factors of the learning rate at the `sampled_steps` of a job."""
BUILT_IN = "kuiper.optim.schedules."
_EARLY = 0.05  # of the job's length
_LOW_PEAK = 0.7  # of lr; a linear decay with a warm-up over a fifth of the job reaches 0.8
_SAMPLES = 64


def step_every(schedule: Conf) -> Any:
    """Return a schedule's `step_every`: a number or "epoch". A user's group file may use that name for its target."""
    return (schedule.get("step_every") or 1) if "step_every" in schedule.get("_beside_", ()) else 1


def check_unit(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """Check that only a job of steps counts its schedule in epochs."""
    if step_every(conf["schedule"]) == "epoch" and registry.unit(conf) == "round":
        report("schedule.step_every", "is epoch, and this job counts in rounds", "give a number of rounds")


def stretched(schedule: Schedule, every: float) -> Schedule:
    """Return a schedule that advances once in `every` steps. Its length is the number of periods with a step."""
    if every == 1:
        return schedule

    def period(step: int) -> int:
        return int(round(step / every, 9))

    return lambda step, steps: schedule(period(step), period(steps - 1) + 1)


def sampled_steps(steps: int) -> set[int]:
    """Return some steps, counted from 0. Geometric spacing finds a short warm-up, and avoids a cycle's period."""
    return {round(steps ** (at / _SAMPLES)) - 1 for at in range(_SAMPLES + 1)} | {int(_EARLY * steps), steps // 2}


def known_factors(conf: Conf) -> Factors:
    """Return the factors of a built-in schedule; {} if they depend on the data, torch or the user's code."""
    group, steps = conf["schedule"], conf["steps"] or conf["rounds"]
    if not steps or not group["_target_"].startswith(BUILT_IN) or step_every(group) == "epoch":
        return {}
    function = partial(_built_in()[group["_target_"].removeprefix(BUILT_IN)], **registry.target_parameters(group))
    schedule = stretched(function, step_every(group))
    try:
        return {step: schedule(step, steps) for step in sampled_steps(steps)}
    except ArithmeticError, TypeError:  # A rate may overflow only after the job has met its `stop_at`.
        return {}


@cache
def _built_in() -> dict[str, Any]:
    """Load kuiper.optim.schedules without its package, which imports torch."""
    return runpy.run_path(str(Path(__file__).parents[2] / "optim" / "schedules.py"))


def rates_text(conf: Conf, factors: Factors) -> str:
    """Describe the learning rate at the start, middle and end of a job; "" if it does not change."""
    if len(set(factors.values())) < 2:
        return ""
    steps, lr = max(factors) + 1, conf["optimizer"].get("lr")
    name, lr = ("lr", lr) if isinstance(lr, int | float) else ("the factor of lr", 1)
    shown = sorted({0, steps // 2, steps - 1})
    return f"{name} is " + ", ".join(f"{lr * factors[at]:.3g} at {registry.unit(conf)} {at + 1}" for at in shown)


def summary_rows(conf: Conf) -> list[tuple[str, str]]:
    """Return the schedule's row in the summary of `check`, if it counts epochs, or its rates are known and change."""
    if step_every(conf["schedule"]) == "epoch":
        return [("schedule", f"{conf['schedule']['_name_']} counts epochs; `step_every: 1` would count steps")]
    return [("schedule", text)] if (text := rates_text(conf, known_factors(conf))) else []


def warnings(conf: Conf, factors: Factors) -> list[str]:
    """Warn if the decay is over early, or if a warm-up keeps the learning rate far below its value.

    A short warm-up, a cycle or a power law such as 1/t draws no warning.
    """
    if not factors:
        return []
    group, steps, peak = conf["schedule"], max(factors) + 1, max(factors.values())
    if group["_target_"].startswith(BUILT_IN) and 0 < group.get("warmup", 0) < steps and peak < _LOW_PEAK:
        return [
            f"schedule: the learning rate reaches only about {peak:.0%} of lr, because its decay starts during "
            "the warm-up; shorten `schedule.warmup`"
        ]
    late = [factor for step, factor in factors.items() if step >= int(_EARLY * steps)]
    settled = min(late) == max(late) < peak
    vanished = max(late) < 0.01 * peak and factors[steps - 1] < 1e-6 * peak
    every, unit = step_every(group), registry.unit(conf)
    is_cosine = group["_target_"].endswith(".CosineAnnealingLR") and every == 1  # It rises again after T_max.
    if not (settled or vanished or (is_cosine and group.get("T_max", steps) <= _EARLY * steps)):
        return []
    remedy = "lengthen it, or slow it down with `schedule.step_every`"
    if is_constant(group):  # The rates are those of a LightningModule.
        remedy = "lengthen the scheduler of configure_optimizers, or check its `interval`"
    elif unit == "step" and every == 1:
        remedy = "it counts steps, so add `step_every: epoch` to it if its numbers are epochs"
    return [f"schedule: its decay is over within the first {_EARLY:.0%} of the job's {steps} {unit}s; {remedy}"]
