"""Calls of a LightningModule's methods without a Trainer."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from kuiper.errors import SpecError
from kuiper.tasks.notices import warn_once

_LIGHTNING_PACKAGES = ("lightning", "pytorch_lightning", "lightning_fabric")


class NoTrainer(SpecError, RuntimeError):
    """A module reads `self.trainer`. Modules that can do without one catch Lightning's RuntimeError."""


def defines(model: Any, name: str) -> bool:
    """Return True if the user's class has a method, and does not only inherit it from Lightning."""
    method = getattr(type(model), name, None)
    return callable(method) and not _is_lightnings(method)


def _is_lightnings(member: Any) -> bool:
    return member.__module__.partition(".")[0] in _LIGHTNING_PACKAGES


@contextmanager
def without_trainer(model: Any, remedy: str) -> Iterator[None]:
    """Report each use of the Trainer's counters or of `self.trainer` within a `with` block, by whichever method.

    Args:
        remedy: what to do instead.
    """

    def read(name: str, original: property, module: Any) -> Any:
        if name != "trainer":
            warn_once(model, f"train_step: {name} stays 0 without a Trainer; {remedy}")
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
