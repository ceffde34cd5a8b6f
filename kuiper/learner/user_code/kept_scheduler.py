"""Each call gets a new `optimizer`. A scheduler that a node has kept from an earlier call sets its rate too."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from kuiper.optim._nested import innermost

_MARK = "_kuiper_origin"
_SCHEDULED = ("lr", "momentum", "betas")


def _earlier_scheduler(schedulers: list[LRScheduler], optimizer: Optimizer) -> LRScheduler | None:
    """Return a scheduler around the optimizer of an earlier call, unless there is one around this optimizer."""
    lent = [each for each in schedulers if hasattr(getattr(each, "optimizer", None), _MARK)]
    has_own = "step" in vars(optimizer) or any(each.optimizer is optimizer for each in lent)
    return lent[-1] if lent and not has_own else None


@contextmanager
def following_scheduler(
    optimizer: Optimizer, schedulers: Callable[[], list[LRScheduler]], at_once: bool
) -> Iterator[dict[Any, Any]]:
    """Give the optimizer of a call the rates of a kept scheduler. Yield a dict that holds those given so far.

    Args:
        schedulers: returns those that the node holds at the moment.
        at_once: True if calls are known to keep their scheduler. Otherwise this call may replace it by one that has to
            start from the spec's rate, so nothing is changed before the first step.
    """
    setattr(optimizer, _MARK, "argument")
    given: dict[Any, Any] = {}
    scheduler, has_stepped = _earlier_scheduler(schedulers(), optimizer), False
    if scheduler is None:
        yield given
        return

    def copy_rates() -> None:
        sources = scheduler.optimizer.param_groups if scheduler else []
        for index, (group, source) in enumerate(zip(optimizer.param_groups, sources, strict=False)):
            for key in source.keys() & _SCHEDULED:
                if given.get((index, key)) != source[key]:  # The call's own change lasts until the scheduler steps.
                    group[key] = given[index, key] = source[key]

    def before_step(*_: Any) -> None:
        nonlocal scheduler, has_stepped
        if not has_stepped:
            scheduler, has_stepped = _earlier_scheduler(schedulers(), optimizer), True
        if scheduler is not None:
            vars(scheduler.optimizer)["_opt_called"] = True  # The scheduler warns if it steps first.
        copy_rates()

    if at_once:
        copy_rates()
    with innermost(optimizer).register_step_pre_hook(before_step):
        yield given
