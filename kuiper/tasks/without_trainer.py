"""Calls of a LightningModule's methods without a Trainer."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

from kuiper.errors import SpecError
from kuiper.tasks.notices import warn_once

_LIGHTNING_PACKAGES = ("lightning", "pytorch_lightning", "lightning_fabric")
EPOCH_LENGTH = "_kuiper_steps_per_epoch"
"""The attribute of a module that holds the steps of an epoch, or None in a job that counts rounds."""


class NoTrainer(SpecError, RuntimeError):
    """A module reads `self.trainer`. Modules that can do without one catch Lightning's RuntimeError."""


def defines(model: Any, name: str) -> bool:
    """Return True if the user's class has a method, and does not only inherit it from Lightning."""
    method = getattr(type(model), name, None)
    return callable(method) and not _is_lightnings(method)


def _is_lightnings(member: Any) -> bool:
    return member.__module__.partition(".")[0] in _LIGHTNING_PACKAGES


def counters(model: Any, step: int, is_taken: bool = False) -> dict[str, int]:
    """Return a Trainer's counters in a step or round, from 1. A round is an epoch, and has no common `global_step`."""
    if (steps_per_epoch := getattr(model, EPOCH_LENGTH, None)) is None:
        return {"current_epoch": step - 1}
    return {"current_epoch": int((step - 1) // steps_per_epoch), "global_step": step if is_taken else step - 1}


@contextmanager
def without_trainer(model: Any, remedy: str, known: Mapping[str, int]) -> Iterator[None]:
    """Supply the Trainer's counters within a `with` block, and report the use of unknown ones or of `self.trainer`.

    Args:
        remedy: what to do instead.
        known: the counters, by name.
    """

    def read(name: str, original: property, module: Any) -> Any:
        if name in known:
            return known[name]
        if name != "trainer":
            warn_once(model, f"train_step: {name} stays 0 in a job that counts rounds; use current_epoch, the round")
        elif module._trainer is None:
            raise NoTrainer(
                f"{type(module).__name__} uses self.trainer, and there is no Trainer", remedy, key="train_step"
            )
        return original.__get__(module)

    properties = [
        (base, name, vars(base)[name])
        for base in filter(_is_lightnings, type(model).__mro__)
        for name in ("current_epoch", "global_step", "trainer")
        if name in vars(base)
    ]
    for base, name, original in properties:
        setattr(base, name, original.getter(partial(read, name, original)))
    try:
        yield
    finally:
        for base, name, original in properties:
            setattr(base, name, original)
