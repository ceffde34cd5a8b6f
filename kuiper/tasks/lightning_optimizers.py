"""The optimizer and the schedulers of a LightningModule's `configure_optimizers`."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch

from kuiper.errors import SpecError
from kuiper.tasks.notices import warn_once
from kuiper.tasks.without_trainer import defines, without_trainer

REMEDY = "set `optimizer` and `schedule` in the spec, or pass the number that it needs as an argument of the model"
_OPTIMIZER_KEYS = ("optimizer", "lr_scheduler", "monitor")
_SCHEDULER_KEYS = ("scheduler", "interval", "frequency", "monitor", "reduce_on_plateau", "strict", "name")


@dataclass(frozen=True)
class SchedulerConfig:
    """A scheduler that steps every `frequency` steps or epochs. One that follows a metric has its name as `monitor`."""

    scheduler: Any
    interval: str
    frequency: int
    monitor: str | None

    def calls_after(self, step: int, steps_per_epoch: float) -> int:
        """Return how often a Trainer steps the scheduler after a step, from 1. It counts batches anew in each epoch."""
        if self.interval == "epoch":
            period = self.frequency * steps_per_epoch
            return int(step // period - (step - 1) // period)
        return int((math.floor((step - 1) % steps_per_epoch) + 1) % self.frequency == 0)


def lightning_optimizer(model: Any) -> torch.optim.Optimizer:
    """Return the optimizer of `configure_optimizers`, with the learning rates from before any scheduler."""
    optimizer, _ = configured(model)
    for group in optimizer.param_groups:
        group["lr"] = group.pop("initial_lr", group["lr"])
    return optimizer


def lightning_scheduler(model: Any) -> tuple[Any, str, int] | None:
    """Return the first scheduler of `configure_optimizers`, its interval (step or epoch) and frequency, or None."""
    return next(((each.scheduler, each.interval, each.frequency) for each in configured(model)[1]), None)


def configured(model: Any) -> tuple[torch.optim.Optimizer, list[SchedulerConfig]]:
    """Call `configure_optimizers`, and return its optimizer and schedulers.

    Raises:
        SpecError: there is not exactly one optimizer, or a Trainer would refuse the result too.
    """
    remedy = "set `optimizer` in the spec, or use several optimizers in a `local_update`"
    if not defines(model, "configure_optimizers"):
        raise SpecError(f"is not set, and {type(model).__name__} has no configure_optimizers", remedy, key="optimizer")
    with without_trainer(model, REMEDY, {"current_epoch": 0, "global_step": 0}):
        result = model.configure_optimizers()
    match result:
        case [{"optimizer": _} as options] | ({"optimizer": _} as options):
            _warn_of_unsupported(model, options, _OPTIMIZER_KEYS)
            optimizer, entries, monitor = options["optimizer"], options.get("lr_scheduler"), options.get("monitor")
        case [[optimizer], entries]:
            monitor = None
        case [optimizer] | optimizer:
            entries = monitor = None
    if not isinstance(optimizer, torch.optim.Optimizer):
        raise SpecError(
            "configure_optimizers does not return one optimizer",
            f"return it alone, as `[optimizer], [schedulers]`, or in a dict under `optimizer`; or {remedy}",
            key="optimizer",
        )
    entries = entries if isinstance(entries, list) else [] if entries is None else [entries]
    return optimizer, [_scheduler_config(model, optimizer, entry, monitor) for entry in entries]


def _scheduler_config(model: Any, optimizer: torch.optim.Optimizer, entry: Any, monitor: str | None) -> SchedulerConfig:
    entry = entry if isinstance(entry, Mapping) else {"scheduler": entry}
    _warn_of_unsupported(model, entry, _SCHEDULER_KEYS)
    scheduler, interval, frequency = entry.get("scheduler"), entry.get("interval", "epoch"), entry.get("frequency", 1)
    if getattr(scheduler, "optimizer", None) is not optimizer:
        raise SpecError(
            f"configure_optimizers returns {type(scheduler).__name__}, not a scheduler of its optimizer",
            "build it on the optimizer that is returned; in a dict, its key is `scheduler`",
            key="schedule",
        )
    if interval not in ("step", "epoch") or not frequency >= 1:
        raise SpecError(
            f"configure_optimizers returns the interval {interval!r} and the frequency {frequency}",
            "return 'step' or 'epoch' as the interval, and a frequency of 1 or more",
            key="schedule",
        )
    follows = entry.get("reduce_on_plateau", isinstance(scheduler, torch.optim.lr_scheduler.ReduceLROnPlateau))
    return SchedulerConfig(scheduler, interval, frequency, entry.get("monitor", monitor or "") if follows else None)


def _warn_of_unsupported(model: Any, options: Mapping[str, Any], supported: tuple[str, ...]) -> None:
    if keys := ", ".join(str(key) for key in options if key not in supported):
        text = f"optimizer: configure_optimizers returns unsupported keys, which a Trainer ignores too: {keys}"
        warn_once(model, f"{text}; that dict takes {', '.join(supported)}")
