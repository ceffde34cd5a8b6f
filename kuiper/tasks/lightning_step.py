"""`train_step: lightning`: the training and validation steps of a LightningModule."""

import logging
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor

from kuiper._base.signatures import signature
from kuiper.errors import SpecError
from kuiper.tasks.calling import is_number
from kuiper.tasks.notices import announce_once, warn_once
from kuiper.tasks.without_trainer import counters, defines, without_trainer

log = logging.getLogger(__name__)

VALIDATION_LOSS = re.compile(r"val(id|idation)?[_/. -]?loss|loss[_/. -]?val(id|idation)?", re.IGNORECASE)
_REMEDY = "use self.current_epoch or self.global_step, and pass other numbers to the model"
_BATCH_REMEDY = "move its code into training_step and validation_step"
_UPDATE_REMEDY = "remove it, and set `schedule` or `clip_grad_norm`, or write the optimizer's steps in a `local_update`"
_PARTS_OF_STEP = {
    **dict.fromkeys(("on_before_batch_transfer", "on_after_batch_transfer"), _BATCH_REMEDY),
    **dict.fromkeys(("backward", "optimizer_step", "configure_gradient_clipping"), _UPDATE_REMEDY),
}
"""Hooks that replace a part of a Trainer's step, so that training without them is another method, with a remedy."""
_HOOKS = (
    "setup",
    "teardown",
    "prepare_data",
    "configure_model",
    "configure_callbacks",
    "optimizer_zero_grad",
    "lr_scheduler_step",
    "transfer_batch_to_device",
    "train_dataloader",
    "val_dataloader",
)
"""Other hooks of a LightningModule that kuiper does not call, besides all whose names start with `on_`."""


def lightning(model: Any, batch: Any, step: int) -> dict[str, Any]:
    """Return the loss and the logged numbers of `training_step`; in eval mode, the loss of `validation_step`."""
    model = getattr(model.training_step, "__self__", model)  # The module itself, where a task passes a stand-in.
    known = counters(model, step, is_taken=not model.training)
    if not model.training and defines(model, "validation_step"):
        with _hook_results(model, model.validation_step, batch, 0, known) as (logged, returned):
            if (loss := _validation_loss(model, logged, returned)) is not None:
                return {"loss": loss}
    if not model.training:
        _announce_test_loss(model, "the loss of training_step")
    with _hook_results(model, model.training_step, batch, step - 1, known) as (logged, returned):
        if returned is None:
            return {"loss": _skipped_batch(model)}
        values = {name.removeprefix("train_").removeprefix("train/"): _value(each) for name, each in logged.items()}
    numbers = {name: each for name, each in (values | returned).items() if is_number(each)}
    numbers = {name: each.detach() if isinstance(each, Tensor) else each for name, each in numbers.items()}
    return numbers | {"loss": returned.get("loss")}


def _validation_loss(model: Any, logged: dict[str, Any], returned: dict[str, Any] | None) -> Any:
    """Return the test loss among the results of `validation_step`, or None. Logged values come first."""
    found = {name: each for name, each in (returned or {}).items() if is_number(each)} | logged
    totals = [name for name in found if VALIDATION_LOSS.fullmatch(name)]
    groups = [["val_loss"], totals if len(totals) == 1 else [], ["loss"], totals, [n for n in found if "loss" in n]]
    names = next((group for group in groups if group and group[0] in found), [])
    if len(names) > 1:
        raise SpecError(
            f"validation_step logs several losses ({', '.join(names)})",
            "return the one that is the test loss, or log it as val_loss",
            key="train_step",
        )
    if not names:
        return None
    [name] = names
    _announce_test_loss(model, f"the {name} that validation_step {'logs' if name in logged else 'returns'}")
    return _value(found[name], whole_call=True)


def _announce_test_loss(model: Any, source: str) -> None:
    text = f"train_step: the test loss is {source}, averaged over the samples"
    announce_once(model, f"{text}; to change it, log another value as val_loss in validation_step, or set `evaluate`")


def _skipped_batch(model: Any) -> Tensor:
    """Return a loss without a gradient, for which the optimizer leaves all parameters as they are."""
    if not model.training:
        raise SpecError(
            "training_step returns None for a test batch", "log val_loss in a validation_step", key="train_step"
        )
    warn_once(model, "train_step: training_step returned None, so that batch has no gradient and a recorded loss of 0")
    return torch.zeros(())


def _value(logged: Any, whole_call: bool = False) -> Any:
    """Return a logged number. A torchmetrics object gives the value of its last call, or that of all its updates."""
    if not hasattr(logged, "_forward_cache"):
        return logged
    if logged._forward_cache is not None and not whole_call:
        return logged._forward_cache
    logged._to_sync = False  # The job's other processes do not take part.
    return logged.compute() if logged.update_called else None


@contextmanager
def _hook_results(
    model: Any, hook: Any, batch: Any, index: int, known: Mapping[str, int]
) -> Iterator[tuple[dict[str, Any], Any]]:
    """Call a hook, and yield what it logs and what it returns, as a dict or None.

    The module's torchmetrics objects are reset afterwards, because the next call may be that of another node.
    """
    logged: dict[str, Any] = {}
    vars(model)["log"] = lambda name, value, *args, **options: logged.update({name: value})
    vars(model)["log_dict"] = lambda dictionary, *args, **options: logged.update(dictionary.items())
    try:
        with without_trainer(model, _REMEDY, known):
            result = hook(batch, index) if len(signature(hook).parameters) > 1 else hook(batch)
        yield logged, dict(result) if isinstance(result, Mapping) else None if result is None else {"loss": result}
    finally:
        del vars(model)["log"], vars(model)["log_dict"]
        if torchmetrics := sys.modules.get("torchmetrics"):
            for each in {id(each): each for each in (*model.modules(), *logged.values())}.values():
                if isinstance(each, torchmetrics.Metric):
                    each.reset()


def check_lightning(model: Any, train_step: Any, has_own_code: bool) -> None:
    """Refuse a module that `train_step: lightning` cannot run, and warn of its parts that are not used."""
    if train_step != "lightning":
        if not has_own_code and defines(model, "training_step"):
            log.warning("model: its training_step is not called; write `train_step: lightning` to train with it")
        return
    if not defines(model, "training_step"):
        raise SpecError(f"is lightning, and {type(model).__name__} has no training_step", "define it", key="train_step")
    if not getattr(model, "automatic_optimization", True):
        raise SpecError(
            "is lightning, and the module sets automatic_optimization = False",
            "move its optimizer steps to a `local_update`",
            key="train_step",
        )
    for name, remedy in _PARTS_OF_STEP.items():
        if defines(model, name):
            raise SpecError(f"is lightning, and kuiper does not call the module's {name}", remedy, key="train_step")
    hooks = [name for name in dir(type(model)) if (name in _HOOKS or name.startswith("on_")) and defines(model, name)]
    if hooks:
        log.warning("train_step: kuiper does not call these hooks of the model: %s", ", ".join(hooks))
