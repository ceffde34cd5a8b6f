"""The ready-made values of `train_step`: `model_loss` and `lightning`."""

from __future__ import annotations

import inspect
import logging
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from kuiper.errors import SpecError

log = logging.getLogger(__name__)

_LIGHTNING_PACKAGES = ("lightning", "pytorch_lightning", "lightning_fabric")
_VALIDATION_LOSS = re.compile(r"val(id|idation)?[_/. -]?loss|loss[_/. -]?val(id|idation)?")
_HOOKS = (
    "setup",
    "teardown",
    "prepare_data",
    "configure_model",
    "configure_callbacks",
    "configure_gradient_clipping",
    "backward",
    "optimizer_step",
    "optimizer_zero_grad",
    "lr_scheduler_step",
    "transfer_batch_to_device",
    "train_dataloader",
    "val_dataloader",
)
"""Hooks of a LightningModule that kuiper does not call, besides all whose names start with `on_`."""


def model_loss(model: nn.Module, batch: Any) -> Any:
    """Pass the whole batch to the model, and return the loss that it computes."""
    detects = any(each.__module__.startswith("torchvision.models.detection.") for each in type(model).__mro__)
    result = None if detects and not model.training else _loss_in(_call(model, batch))
    if result is None and not model.training:  # Detection models compute their losses in training mode only.
        for layer in model.modules():
            layer.training = layer is model or any(layer.children())  # BatchNorm and dropout stay in eval mode.
        result = _loss_in(_call(model, batch))
    if result is None:
        raise SpecError(
            "train_step: is model_loss, and the model's output holds no loss",
            "return it alone, under the key `loss`, in a tuple, or as a dict of losses; or write your own train_step",
        )
    return result


def model_outputs(model: nn.Module, batch: Any) -> Any:
    """Return the outputs of a model that gets the whole batch, without its loss."""
    outputs = _call(model, batch)
    return [each for each in outputs if not _is_scalar(each)] if isinstance(outputs, tuple | list) else outputs


def _call(model: nn.Module, batch: Any) -> Any:
    if isinstance(batch, tuple | list):
        return model(*batch)
    if not isinstance(batch, Mapping):
        return model(batch)
    parameters = inspect.signature(getattr(model, "_orig_mod", model).forward).parameters
    items = {"labels" if key == "label" and key not in parameters else key: value for key, value in batch.items()}
    if any(each.kind is each.VAR_KEYWORD for each in parameters.values()):
        return model(**{key: value for key, value in items.items() if key in parameters or torch.is_tensor(value)})
    taken = {key: value for key, value in items.items() if key in parameters}
    return model(**taken) if taken else model(batch)


def _loss_in(outputs: Any) -> Any:
    if _is_scalar(outputs):
        return outputs
    if isinstance(outputs, Mapping):
        scalars = {key: value for key, value in outputs.items() if _is_scalar(value)}
        if "loss" in scalars:
            return scalars
        return {"loss": sum(scalars.values()), **scalars} if scalars and len(scalars) == len(outputs) else None
    if isinstance(outputs, tuple | list) and not hasattr(outputs, "loss"):
        return next(filter(_is_scalar, outputs), None)
    return getattr(outputs, "loss", None)


def _is_scalar(value: Any) -> bool:
    return isinstance(value, Tensor) and value.dim() == 0


def lightning(model: Any, batch: Any, step: int) -> dict[str, Any]:
    """Return the loss and the logged numbers of `training_step`; in eval mode, those of `validation_step`."""
    if not model.training and _defines(model, "validation_step"):
        numbers = _run_hook(model, model.validation_step, batch, 0)
        if names := [name for name in numbers if "loss" in name]:
            return {"loss": numbers[_total_loss(names)]}
    return _run_hook(model, model.training_step, batch, step - 1)


def _total_loss(names: list[str]) -> str:
    """Return the name of the whole loss among those that `validation_step` gives."""
    totals = ["loss"] if "loss" in names else [name for name in names if _VALIDATION_LOSS.fullmatch(name)] or names
    if len(totals) > 1:
        raise SpecError(
            f"train_step: validation_step logs several losses ({', '.join(totals)})",
            "return the one that is the test loss, or log it as val_loss",
        )
    return totals[0]


def _run_hook(model: Any, hook: Any, batch: Any, index: int) -> dict[str, Any]:
    with _logging_to(model) as logged:
        result = hook(batch, index) if len(inspect.signature(hook).parameters) > 1 else hook(batch)
    numbers = {  # A torchmetrics object stands for its value on this batch, as in Lightning.
        name.removeprefix("train_").removeprefix("train/"): getattr(value, "_forward_cache", value)
        for name, value in logged.items()
    }
    return numbers | (dict(result) if isinstance(result, Mapping) else {} if result is None else {"loss": result})


@contextmanager
def _logging_to(model: Any) -> Iterator[dict[str, Any]]:
    """Collect what the module passes to `self.log` and `self.log_dict`, which need a Trainer otherwise."""
    logged: dict[str, Any] = {}
    vars(model)["log"] = lambda name, value, *args, **options: logged.update({name: value})
    vars(model)["log_dict"] = lambda dictionary, *args, **options: logged.update(dictionary)
    try:
        yield logged
    finally:
        del vars(model)["log"], vars(model)["log_dict"]


def check_lightning(model: Any, train_step: Any, has_own_code: bool) -> None:
    """Refuse a module that `train_step: lightning` cannot run, and warn of its parts that are not used."""
    if train_step != "lightning":
        if not has_own_code and _defines(model, "training_step"):
            log.warning("model: its training_step is not called; write `train_step: lightning` to train with it")
        return
    if not _defines(model, "training_step"):
        raise SpecError(f"train_step: is lightning, and {type(model).__name__} has no training_step", "define it")
    if not getattr(model, "automatic_optimization", True):
        raise SpecError(
            "train_step: is lightning, and the module sets automatic_optimization = False",
            "move its optimizer steps to a `local_update`",
        )
    hooks = [name for name in dir(type(model)) if (name in _HOOKS or name.startswith("on_")) and _defines(model, name)]
    if hooks:
        log.warning("train_step: kuiper does not call these hooks of the model: %s", ", ".join(hooks))
    used = inspect.unwrap(model.training_step).__code__.co_names
    if counters := [name for name in ("global_step", "current_epoch") if name in used]:
        log.warning("train_step: %s stays 0 without a Trainer; batch_idx counts the steps or rounds", counters[0])


def _defines(model: Any, name: str) -> bool:
    """Return True if the user's class has a method, and does not only inherit it from Lightning."""
    method = getattr(type(model), name, None)
    return callable(method) and method.__module__.partition(".")[0] not in _LIGHTNING_PACKAGES


def lightning_optimizer(model: Any) -> torch.optim.Optimizer:
    """Return the optimizer of `configure_optimizers`, with the learning rates from before any scheduler."""
    optimizer, _ = _configured(model)
    for group in optimizer.param_groups:
        group["lr"] = group.pop("initial_lr", group["lr"])
    return optimizer


def lightning_scheduler(model: Any) -> tuple[Any, str, int] | None:
    """Return the scheduler of `configure_optimizers`, its interval (step or epoch) and frequency; None without one."""
    _, entry = _configured(model)
    if entry is None:
        return None
    entry = entry if isinstance(entry, Mapping) else {"scheduler": entry}
    return entry["scheduler"], entry.get("interval", "epoch"), entry.get("frequency", 1)


def _configured(model: Any) -> tuple[torch.optim.Optimizer, Any]:
    refused = partial(SpecError, remedy="set `optimizer` in the spec, or use several optimizers in a `local_update`")
    if not _defines(model, "configure_optimizers"):
        raise refused(f"optimizer: is not set, and {type(model).__name__} has no configure_optimizers")
    result = model.configure_optimizers()
    if isinstance(result, list | tuple) and len(result) == 1:
        [result] = result
    if isinstance(result, Mapping):
        return result["optimizer"], result.get("lr_scheduler")
    if isinstance(result, torch.optim.Optimizer):
        return result, None
    pair = isinstance(result, list | tuple) and len(result) == 2 and all(isinstance(one, list) for one in result)
    if not pair or len(result[0]) != 1 or len(result[1]) > 1:
        raise refused("optimizer: configure_optimizers does not return one optimizer with at most one scheduler")
    return result[0][0], next(iter(result[1]), None)
