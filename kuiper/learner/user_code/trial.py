"""The number of batches in the trial calls of the user's `local_update`."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from torch import Tensor, nn

from kuiper.boundary.facts import StepFacts

_WORK, _FEWEST = 1 << 28, 4
"""A round is shortened if its batches times the model's parameters exceed the first number, but not below the other."""
_Found = tuple[Tensor, StepFacts]


def first_calls(
    train: Callable[[int], _Found], module: nn.Module, batches: int, fine_tune_batches: int, may_shorten: bool = True
) -> _Found:
    """Train as a node does at first, and return the loss and the facts.

    The function gets as many batches as in a round. Only a very costly round is shortened, and only if the function
    still trains.

    Args:
        train: makes the calls, with so many batches each.
    """

    def if_it_trains(count: int) -> _Found | None:
        before = norms(module)
        with suppress(Exception):  # Too few batches can cause any error. Others come again with a whole round.
            found = train(count)
            return None if norms(module) == before else found
        return None

    too_few = 0 < fine_tune_batches < batches and if_it_trains(fine_tune_batches) is None
    before, affordable = norms(module), max(_FEWEST, _WORK // sum(each.numel() for each in module.parameters()))
    shortened = if_it_trains(affordable) if may_shorten and affordable < batches else None
    loss, facts = shortened or train(batches)
    can_fine_tune = not too_few or norms(module) == before
    return loss, replace(facts, trial_batches=affordable if shortened else batches, can_fine_tune=can_fine_tune)


def norms(module: nn.Module) -> list[float]:
    """Return numbers that change whenever a trainable parameter does."""
    return [float(each.detach().abs().double().norm()) for each in module.parameters() if each.requires_grad]
