"""Checks of an algorithm that synchronizes fragments of the model in turn."""

from collections.abc import Mapping
from typing import Any

from kuiper.spec.job import Spec
from kuiper.spec.problems import Report


def synchronization_period(algorithm: Mapping[str, Any]) -> int | None:
    """Return the steps between two synchronizations; None for an algorithm without fragments."""
    has_fragments = algorithm.keys() >= {"local_steps", "fragments", "delay"}
    return algorithm["local_steps"] // algorithm["fragments"] if has_fragments else None


def timetable(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that synchronizations are evenly spaced, do not overlap, reach each fragment, and meet each checkpoint."""
    algorithm = conf["algorithm"]
    if (period := synchronization_period(algorithm)) is None:
        return
    local_steps, fragments, delay = algorithm["local_steps"], algorithm["fragments"], algorithm["delay"]
    if local_steps % fragments:
        remedy = f"write `local_steps: {(period + 1) * fragments}`, or another multiple of {fragments}"
        report("algorithm.fragments", f"is {fragments}, which does not divide local_steps, {local_steps}", remedy)
        return
    spacing = f"a synchronization is due every {period} steps (local_steps / fragments)"
    if delay >= period:
        report("algorithm.delay", f"is {delay}, and {spacing}", f"write at most {period - 1}")
    if (steps := conf["steps"]) is not None and steps < local_steps and fragments > 1:
        message = f"is {local_steps}, and the job has {steps} steps, too few to train each fragment"
        report("algorithm.local_steps", message, f"write at most {steps}, or train for longer")
    if (interval := conf["checkpoint_interval"]) is not None and interval % period:
        remedy = f"write a multiple of {period}, such as {(interval // period + 1) * period}"
        report("checkpoint_interval", f"is {interval}, and {spacing}; checkpoints are written only then", remedy)
