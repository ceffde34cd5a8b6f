"""Any `torch.optim.lr_scheduler` as a function of the step."""

import itertools
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch.optim.lr_scheduler import ReduceLROnPlateau

from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import VALIDATION
from kuiper._base.signatures import signature
from kuiper.errors import SpecError

_MOMENTUM = 0.123


@dataclass(frozen=True)
class Precomputed:
    """The factors of a scheduler that has run ahead, one for each period of `every` steps."""

    factors: Sequence[float]
    every: float

    def __call__(self, step: int, steps: int) -> float:
        return self.factors[min(int(max(step, 0) // self.every), len(self.factors) - 1)]


class Plateau:
    """ReduceLROnPlateau on a placeholder optimizer, as a schedule. See `kuiper.record.ending.AdaptiveSchedule`.

    It follows the primary metric on the validation set if that has the scheduler's `mode`, else the validation loss.

    Raises:
        SpecError: neither has that mode, or `min_lr` would change the ratios of the learning rates.
    """

    def __init__(self, scheduler: ReduceLROnPlateau, primary: Score) -> None:
        self._scheduler, self._groups = scheduler, scheduler.optimizer.param_groups
        rates = [group["lr"] for group in self._groups]
        self._largest = max(rates) or 1.0
        if scheduler.mode == "max" and primary.lower_is_better:
            raise SpecError(f"is max, and a lower {primary.name} is better", "write `mode: min`", key="schedule.mode")
        if len({f"{least / lr:.9g}" for least, lr in zip(scheduler.min_lrs, rates, strict=True) if lr}) > 1:
            raise SpecError(
                f"would not scale the learning rates {rates} by one factor",
                "leave it out, or give one for each group, in the same ratios",
                key="schedule.min_lr",
            )
        self.metric = VALIDATION + (primary.name if primary.lower_is_better == (scheduler.mode == "min") else "loss")
        self.factor = 1.0

    def __call__(self, step: int, steps: int) -> float:
        return self.factor

    def step(self, value: float) -> None:
        self._scheduler.step(value)
        self.factor = max(group["lr"] for group in self._groups) / self._largest

    @property
    def state(self) -> dict[str, Any]:
        rates = [group["lr"] for group in self._groups]
        return {"scheduler": self._scheduler.state_dict(), "rates": rates, "factor": self.factor}

    @state.setter
    def state(self, state: dict[str, Any]) -> None:
        self._scheduler.load_state_dict(state["scheduler"])
        self.factor = state["factor"]
        for group, lr in zip(self._groups, state["rates"], strict=True):
            group["lr"] = lr


def torch_schedule(
    make: Callable[[torch.optim.Optimizer], Any],
    learning_rates: Sequence[float],
    steps: int,
    every: float = 1,
    primary: Score = ACCURACY,
) -> Callable[[int, int], float]:
    """Run a scheduler to the end of the job on a placeholder optimizer, and return its factors as a schedule.

    A resumed job therefore needs no scheduler state, and a scheduler that is too short fails before training starts.

    Args:
        make: builds the scheduler for an optimizer.
        learning_rates: of the job's parameter groups.
        steps: length of the job.
        every: steps between calls of the scheduler's `step`.
        primary: the job's primary metric, for ReduceLROnPlateau. That one cannot run ahead, see `Plateau`.

    Raises:
        SpecError: the scheduler does more than scale all learning rates by one factor.
    """
    groups = [{"params": [torch.zeros(1)], "lr": lr} for lr in learning_rates]
    optimizer = torch.optim.SGD(groups, momentum=_MOMENTUM)
    scheduler = make(optimizer)
    if not isinstance(scheduler, ReduceLROnPlateau):
        return scheduler_factors(scheduler, optimizer, learning_rates, steps, every)
    if every != 1:
        raise SpecError(
            "ReduceLROnPlateau steps at each evaluation", "set eval_interval instead", key="schedule.step_every"
        )
    return Plateau(scheduler, primary)


def stepper(scheduler: Any) -> Callable[[int], None]:
    """Return a function that steps a scheduler once. It takes the number of optimizer steps so far.

    timm's schedulers get the number of the epoch in `step`, and that of optimizer steps in `step_update`.

    Raises:
        SpecError: it is no scheduler, or needs something else to step.
    """
    name, periods = type(scheduler).__name__, itertools.count(1)
    if not callable(getattr(scheduler, "step", None)):
        raise SpecError(
            f"its target returns {name}, which has no `step` method", "return the scheduler alone", key="schedule"
        )
    parameters = signature(scheduler.step).parameters.values()
    needed = [each.name for each in parameters if each.default is each.empty and each.kind < each.VAR_POSITIONAL]
    if any(isinstance(each, ReduceLROnPlateau) for each in (scheduler, *getattr(scheduler, "__dict__", {}).values())):
        needed = ["a metric"]
    if needed not in ([], ["epoch"]):
        raise SpecError(
            f"{name} needs {' and '.join(needed)} to step, and kuiper can pass only `epoch`",
            "to follow a metric, name torch.optim.lr_scheduler.ReduceLROnPlateau as `schedule`; "
            "otherwise name a function of `step` and `steps` that returns a factor",
            key="schedule",
        )

    def step(updates: int) -> None:
        scheduler.step(*[next(periods)] * len(needed))
        if needed and hasattr(scheduler, "step_update"):
            scheduler.step_update(updates)

    return step


def scheduler_factors(
    scheduler: Any,
    optimizer: torch.optim.Optimizer,
    learning_rates: Sequence[float],
    steps: int,
    every: float,
    advance: Callable[[int], None] | None = None,
) -> Callable[[int, int], float]:
    """Run a scheduler without stepping its optimizer. See `torch_schedule`.

    Args:
        advance: replaces the scheduler's `stepper`.
    """
    name, advance = type(scheduler).__name__, advance or stepper(scheduler)

    def momenta() -> list[Any]:
        return [(group.get("momentum"), group.get("betas")) for group in optimizer.param_groups]

    factors: list[float] = []
    initial = momenta()
    optimizer._opt_called = True  # type: ignore[attr-defined]  # Schedulers warn if they step first.
    for period in range(math.ceil(steps / every)):
        if period:
            advance(math.ceil(period * every))
        if getattr(scheduler, "cycle_momentum", False) or momenta() != initial:
            raise SpecError(f"{name} also changes the momentum", "add `cycle_momentum: false`", key="schedule")
        rates = [float(group["lr"]) for group in optimizer.param_groups]
        factor = max(rates) / (max(learning_rates) or 1.0)
        if not all(
            math.isclose(now, lr * factor, abs_tol=1e-15) for now, lr in zip(rates, learning_rates, strict=True)
        ):
            raise SpecError(
                f"{name} turns the learning rates {list(learning_rates)} into {rates}, not by one factor",
                "with parameter groups, leave out absolute rates such as eta_min, or give one for each group",
                key="schedule",
            )
        factors.append(factor)
    return Precomputed(factors, every)
