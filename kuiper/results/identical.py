"""Finds the configurations of a study that differ in one setting and have identical results."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from kuiper.results.display_names import ABSENT, FLAGS

EXEMPT = frozenset({
    # Time and resources
    "byzantine_timing", "client_state_memory", "clock", "compression_cost", "cudnn_benchmark", "dataset.storage",
    "deterministic", "device", "devices", "engine", "hosts", "join_timeout", "loader_workers", "mode", "pool",
    "self_check", "silence", "threads",
    # Traffic
    "ports", "security", "transport",
    # Records
    "algorithm.evaluated_peers", "checkpoint_interval", "eval_at_bytes", "eval_at_time", "eval_batch_size",
    "eval_interval", "metrics", "primary_metric", "save_model", "scored_clients", "scores", "script.scores", "tracker",
})  # fmt: skip
"""Settings that are not expected to change the model."""
CURVE_DIGEST = "curve:"
"""The beginning of a script's digests, which cover its primary metric in all rounds so far."""
_TIMES = ("time", "clock", "train_clock")
_SHOWN = 3

_Settings = tuple[tuple[str, str], ...]
_Results = Mapping[_Settings, Mapping[str, object]]
"""The results of each configuration, by seed."""


def identical_results(runs: Iterable[tuple[Mapping[str, str], Mapping[str, Any] | None]]) -> list[str]:
    """Return a line that names such configurations, and one on the seeds of a script that gave identical curves.

    Args:
        runs: each run's values by axis, and its last evaluation in metrics.jsonl, or None if it has not succeeded.
    """
    by_seed: dict[_Settings, dict[str, object]] = defaultdict(dict)
    for cell, evaluation in runs:
        settings = tuple((axis, value) for axis, value in cell.items() if axis != "seed" and value != ABSENT)
        by_seed[settings][cell.get("seed", "")] = _result(evaluation or {})
    curves = {settings: results for settings, results in by_seed.items() if str in map(type, results.values())}
    models = {settings: results for settings, results in by_seed.items() if settings not in curves}
    return [
        *_line("Identical final models and scores for every seed", _without_effect(models)),
        *_line("Identical curves for every seed", _without_effect(curves)),
        *_line("Identical curves, so the script may ignore the seed", _equal_seeds(curves)),
    ]


def _without_effect(by_seed: _Results) -> list[str]:
    """Describe each set of values of one axis that have identical results for every seed."""
    equal: dict[tuple[str, _Settings, object], list[str]] = defaultdict(list)
    for settings, results in by_seed.items():
        for axis, value in settings:
            # With f = 0, many aggregators are the mean.
            is_expected = axis in ("aggregator", "pre_aggregator") and ("num_byzantine", "0") in settings
            if all(results.values()) and not (is_expected or _is_exempt(axis)):
                others = tuple(setting for setting in settings if setting[0] != axis)
                equal[axis, others, frozenset(results.items())].append(value)
    return [_describe(axis, values, others) for (axis, others, _), values in equal.items() if len(values) > 1]


def _equal_seeds(by_seed: _Results) -> list[str]:
    """Describe each set of seeds that have identical results in some configuration."""
    equal: dict[tuple[_Settings, object], list[str]] = defaultdict(list)
    for settings, results in by_seed.items():
        for seed in filter(results.get, results):
            equal[settings, results[seed]].append(seed)
    found = [(settings, seeds) for (settings, _), seeds in equal.items() if len(seeds) > 1]
    if len(found) == len(by_seed) > 1 and all(seeds == found[0][1] for _, seeds in found):
        return [f"{_describe('seed', found[0][1], ())} (in all {len(found)} configurations)"]
    return [_describe("seed", seeds, settings) for settings, seeds in found]


def _line(subject: str, found: list[str]) -> list[str]:
    more = [f"and {len(found) - _SHOWN} more"] if len(found) > _SHOWN else []
    return [f"{subject}: {'; '.join([*found[:_SHOWN], *more])}."] if found else []


def _result(evaluation: Mapping[str, Any]) -> frozenset[tuple[str, Any]] | str | None:
    """Return the step, the model's digest and the scalar scores, or a script's digest; None if there is no result."""
    if not evaluation.get("digest") or "diverged" in evaluation:
        return None
    if (digest := str(evaluation["digest"])).startswith(CURVE_DIGEST):
        return digest  # Its other scores may be durations, which always differ.
    return frozenset(
        (name, value) for name, value in evaluation.items() if name not in _TIMES and not isinstance(value, dict | list)
    )


def _is_exempt(axis: str) -> bool:
    parts = axis.split(".")
    return not axis.startswith(FLAGS) and (parts[0] in EXEMPT or f"{parts[0]}.{parts[-1]}" in EXEMPT)


def _describe(axis: str, values: list[str], others: _Settings) -> str:
    context = f" (with {', '.join(f'{key.removeprefix(FLAGS)} {value}' for key, value in others)})" if others else ""
    return f"{axis.removeprefix(FLAGS)} {', '.join(values[:-1])} and {values[-1]}{context}"
