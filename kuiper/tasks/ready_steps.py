"""The ready-made values of `train_step`: `model_loss`, and the names under which runs find `lightning`."""

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _NormBase

from kuiper._base.signatures import signature
from kuiper.errors import SpecError
from kuiper.tasks.lightning_optimizers import lightning_optimizer as lightning_optimizer
from kuiper.tasks.lightning_optimizers import lightning_scheduler as lightning_scheduler
from kuiper.tasks.lightning_step import check_lightning as check_lightning
from kuiper.tasks.lightning_step import lightning as lightning
from kuiper.tasks.loss_terms import REMEDY, summed_loss
from kuiper.tasks.notices import announce_once


def model_loss(model: nn.Module, batch: Any) -> Any:
    """Pass the whole batch to the model, and return the loss that it computes."""
    result = None if _detects(model) and not model.training else _loss_of(model, batch)
    if result is None and not model.training:  # Detection models compute their losses in training mode only.
        for layer in model.modules():  # Normalization and dropout keep their modes.
            if layer is model or (any(layer.children()) and not isinstance(layer, _NormBase | nn.MultiheadAttention)):
                layer.training = True
        result = _loss_of(model, batch)
    if result is None:
        raise SpecError(
            "is model_loss, and the model's output holds no loss",
            "return it alone, under the key `loss`, in a tuple, or as a dict of losses; or write your own train_step",
            key="train_step",
        )
    return result


def model_outputs(model: nn.Module, batch: Any) -> Any:
    """Return the outputs of a model that gets the whole batch."""
    if isinstance(batch, tuple | list):
        return model(*batch)
    if not isinstance(batch, Mapping):
        return model(batch)
    parameters = signature(getattr(model, "_orig_mod", model).forward).parameters
    items = {"labels" if key == "label" and key not in parameters else key: value for key, value in batch.items()}
    if any(each.kind is each.VAR_KEYWORD for each in parameters.values()):
        return model(**{key: value for key, value in items.items() if key in parameters or torch.is_tensor(value)})
    taken = {key: value for key, value in items.items() if key in parameters}
    return model(**taken) if taken else model(batch)


def _detects(model: nn.Module) -> bool:
    return any(each.__module__.startswith("torchvision.models.detection.") for each in type(model).__mro__)


def _loss_of(model: nn.Module, batch: Any) -> Any:
    """Call the model, and return its loss, a dict with `loss` and other numbers, or None."""
    outputs = model_outputs(model, batch)
    if _is_scalar(outputs):
        return outputs
    if isinstance(outputs, Mapping):
        scalars = {key: value for key, value in outputs.items() if _is_scalar(value)}
        if "loss" in scalars:
            return scalars
        if not scalars or len(scalars) < len(outputs):
            return None
        return {"loss": summed_loss(model, scalars, lambda: model_outputs(model, batch), _detects(model)), **scalars}
    if isinstance(outputs, tuple | list) and not hasattr(outputs, "loss"):
        places = [index for index, each in enumerate(outputs) if _is_scalar(each)]
        if len(places) > 1:
            announce_once(
                model, f"train_step: the loss is the first scalar of the model's tuple; to change it, {REMEDY}"
            )
        return outputs[places[0]] if places else None
    return getattr(outputs, "loss", None)


def _is_scalar(value: Any) -> bool:
    return isinstance(value, Tensor) and value.dim() == 0
