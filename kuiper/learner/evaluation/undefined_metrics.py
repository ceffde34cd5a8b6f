"""Detection of the 0 that torchmetrics, scikit-learn and most hand-written metrics return for 0 / 0.

Such a ratio jumps from 0 to a perfect score when the set gains correctly predicted samples of each class. A true 0
does not, because the samples that caused it still count.
"""

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Any

import torch
from torch import Tensor, nn

Results = dict[str, Any]
"""The values of one entry of `metrics`, by name."""


def named_results(name: str, metric: Any) -> Results:
    """Compute a metric. The items of a dict are named `NAME_KEY`."""
    result = metric.compute()
    named = {f"{name}_{key}": each for key, each in result.items()} if isinstance(result, Mapping) else None
    return named or {name: result}


def undefined_binary(name: str, metric: Any, scores: Mapping[str, float], add: Callable[[], None]) -> dict[str, float]:
    """Return NaN for each score of two classes that is 0 / 0.

    Args:
        add: gives the metric two correct samples of each class. With one, a count would look like a perfect score.
    """
    if 0 in scores.values():
        with suppress(Exception):  # The metric takes no such samples, so its result stands.
            add()
            after = named_results(name, metric)
            return {key: math.nan for key, value in scores.items() if value == 0 and _is_perfect(after[key])}
    return {}


def macro_averages(name: str, metric: Any) -> dict[str, tuple[float, int]]:
    """Return each macro average of torchmetrics that is undefined for classes which the set lacks.

    Returns:
        By name, the average over the other classes and the number of classes left out. Call it before `compute`,
        whose result torchmetrics caches.
    """
    found = {}
    with suppress(Exception):  # The metric has no value per class, or takes other samples.
        parts = _macro_parts(metric := deepcopy(metric)) if _macro_parts(metric) else []
        for part in parts:
            part.average = "none"
        before = named_results(name, metric) if parts else {}
        if any((each == 0).any() for each in before.values()):
            lacked = _lacked(parts)
            metric.update(*_one_of_each_class(parts[0]))
            for key, after in named_results(name, metric).items():
                undefined = (before[key] == 0) & _is_perfect(after) & lacked
                if after.dim() and undefined.any():
                    counted = ~undefined & (after != 0)  # `ignore_index` keeps a class at 0
                    found[key] = before[key][counted].nanmean().item(), int(undefined.sum())
    return found


def _macro_parts(metric: Any) -> list[Any]:
    parts = metric.modules() if isinstance(metric, nn.Module) else ()
    return [part for part in parts if getattr(part, "average", None) == "macro"]


def _lacked(parts: list[Any]) -> Tensor | bool:
    """Return a mask of the classes without positive or negative samples. One that is only never predicted counts."""
    masks = ((part.tp + part.fn == 0) | (part.tn + part.fp == 0) for part in parts if hasattr(part, "tp"))
    return next(masks, True)


def _one_of_each_class(part: Any) -> tuple[Tensor, Tensor]:
    labels = getattr(part, "num_labels", None)
    correct = torch.eye(labels or part.num_classes, device=part.device)
    return correct, correct.long() if labels else correct.argmax(1)


def _is_perfect(value: Any) -> Tensor:
    value = torch.as_tensor(value)
    return ((value - 1).abs() < 1e-5) | ((value - 100).abs() < 1e-3)
