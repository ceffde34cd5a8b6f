"""The first calls of the user's `train_step` or `local_update`, on copies of one batch."""

from __future__ import annotations

from contextlib import suppress
from itertools import chain, repeat
from typing import Any

from torch import Tensor, nn

from kuiper.data.source import cloned
from kuiper.learner.user_code.step import TRAIN_STEP, OwnCode

_WORK, _FEWEST = 1 << 28, 4
"""A round is shortened if its batches times the model's parameters exceed the first number, but not below the other."""


def first_calls(own: OwnCode, module: nn.Module, batch: Any) -> Tensor:
    """Train as a node does at first, and return the loss. The caller restores the module afterwards.

    A `local_update` gets as many batches as in a round. Only a very costly round is shortened, and only if the
    function still trains. This sets `own.trial_batches` and `own.can_fine_tune`.
    """
    copies = chain([batch], map(cloned, repeat(cloned(batch))))  # The function may write to its batches.
    if own.key == TRAIN_STEP:
        return own.trial(copies, 1)

    def loss_if_it_trains(count: int) -> Tensor | None:
        before = _norms(module)
        with suppress(Exception):  # Too few batches can cause any error. Others come again with a whole round.
            loss = own.trial(copies, count)
            return None if _norms(module) == before else loss
        return None

    too_few = 0 < own.fine_tune_batches < own.trial_batches and loss_if_it_trains(own.fine_tune_batches) is None
    before, affordable = _norms(module), max(_FEWEST, _WORK // sum(each.numel() for each in module.parameters()))
    if affordable < own.trial_batches and (loss := loss_if_it_trains(affordable)) is not None:
        own.trial_batches = affordable
    else:
        loss = own.trial(copies, own.trial_batches)
    if too_few and _norms(module) != before:
        own.can_fine_tune = False
    return loss


def _norms(module: nn.Module) -> list[float]:
    """Return numbers that change whenever a trainable parameter does."""
    return [float(each.detach().abs().double().norm()) for each in module.parameters() if each.requires_grad]
