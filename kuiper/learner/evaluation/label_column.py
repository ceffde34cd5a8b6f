"""Choose the shape in which a metric gets the labels of a dataset that has them as a column (N, 1).

Code for one shape often runs on the other too. It then broadcasts, and compares each prediction with every label.
"""

import math
import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress

import torch
from torch import Tensor

from kuiper._base.user_code import trial_calls
from kuiper.boundary.seeding import seeded

Metric = Callable[[Tensor, Tensor], Sequence[float]]
_FAILS, _BROADCASTS, _PAIRS = range(3)
"""Outcomes of a trial, from worst to best."""
_FEWEST, _MOST = 37, 257  # samples of a trial


def needs_column(metric: Metric, predictions: Tensor, targets: Tensor, is_logit: bool) -> bool:
    """Return True if a metric works better with labels (B, 1) than with flat ones, on a synthetic batch.

    Args:
        predictions, targets: a real batch, for its shapes, dtypes and device.
        is_logit: True if a single output is a logit. All other outputs are tried as probabilities.
    """
    width = predictions[0].numel()
    classes = max(2, width)
    labels = torch.arange(min(max(_FEWEST, 2 * classes + 1), _MOST)) % classes
    logits = torch.rand(len(labels), classes, generator=torch.Generator().manual_seed(0))
    logits[torch.arange(len(labels)), labels] += 2
    outputs = logits.diff() if is_logit and width == 1 else logits.softmax(1)[:, -width:]
    outputs, labels = outputs.reshape(-1, *predictions.shape[1:]).to(predictions), labels.to(targets)
    flat = _trial(metric, outputs, labels)
    return flat != _PAIRS and _trial(metric, outputs, labels[:, None]) > flat


def _trial(metric: Metric, outputs: Tensor, labels: Tensor) -> int:
    """Score correct predictions. A metric that broadcasts gives the same values if the labels change places."""
    with suppress(Exception), warnings.catch_warnings(action="ignore"), trial_calls(), seeded(0):
        pairs = zip(metric(outputs, labels), metric(outputs, labels.roll(1, 0)), strict=True)
        differ = any(not math.isclose(right, moved, rel_tol=1e-4) for right, moved in pairs if math.isfinite(right))
        return _PAIRS if differ else _BROADCASTS
    return _FAILS
