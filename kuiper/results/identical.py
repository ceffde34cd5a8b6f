"""Finds the configurations of a study that differ in one setting and have identical results."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

EXEMPT = frozenset({
    # Time and resources
    "byzantine_timing", "client_state_memory", "clock", "compression_cost", "cudnn_benchmark", "dataset.storage",
    "deterministic", "device", "devices", "engine", "hosts", "join_timeout", "loader_workers", "mode", "pool",
    "self_check", "silence", "threads",
    # Traffic
    "ports", "security", "transport",
    # Records
    "algorithm.evaluated_peers", "checkpoint_interval", "eval_at_bytes", "eval_at_time", "eval_batch_size",
    "eval_interval", "metrics", "primary_metric", "save_model", "scored_clients", "scores", "tracker",
})  # fmt: skip
"""Settings that are not expected to change the model."""
CURVE_DIGEST = "curve:"
"""The beginning of a script's digests, which cover its primary metric in all rounds so far."""
_TIMES = ("time", "clock", "train_clock")
_SHOWN = 3

_Settings = tuple[tuple[str, str], ...]


def identical_results(runs: Iterable[tuple[Mapping[str, str], Mapping[str, Any] | None]]) -> list[str]:
    """Return one line that names such configurations, or no line if there are none.

    Args:
        runs: each run's values by axis, and its last evaluation in metrics.jsonl, or None if it has not succeeded.
    """
    by_seed: dict[_Settings, dict[str, object]] = defaultdict(dict)
    for cell, evaluation in runs:
        settings = tuple((axis, value) for axis, value in cell.items() if axis != "seed")
        by_seed[settings][cell.get("seed", "")] = _result(evaluation or {})
    equal: dict[tuple[str, _Settings, object], list[str]] = defaultdict(list)
    for settings, results in by_seed.items():
        for axis, value in settings:
            # With f = 0, many aggregators are the mean.
            is_expected = axis in ("aggregator", "pre_aggregator") and ("num_byzantine", "0") in settings
            if all(results.values()) and not (is_expected or _is_exempt(axis)):
                others = tuple(setting for setting in settings if setting[0] != axis)
                equal[axis, others, frozenset(results.items())].append(value)
    found = [_describe(axis, values, others) for (axis, others, _), values in equal.items() if len(values) > 1]
    if len(found) > _SHOWN:
        found[_SHOWN:] = [f"and {len(found) - _SHOWN} more"]
    return [f"Identical final models and scores for every seed: {'; '.join(found)}."] if found else []


def _result(evaluation: Mapping[str, Any]) -> frozenset[tuple[str, Any]] | None:
    """Return the step, the model's digest and the scalar scores; None if they cannot be compared."""
    if not evaluation.get("digest") or "diverged" in evaluation:
        return None
    return frozenset(
        (name, value) for name, value in evaluation.items() if name not in _TIMES and not isinstance(value, dict | list)
    )


def _is_exempt(axis: str) -> bool:
    parts = axis.split(".")
    return parts[0] in EXEMPT or f"{parts[0]}.{parts[-1]}" in EXEMPT


def _describe(axis: str, values: list[str], others: _Settings) -> str:
    context = f" (with {', '.join(map(' '.join, others))})" if others else ""
    return f"{axis} {', '.join(values[:-1])} and {values[-1]}{context}"
