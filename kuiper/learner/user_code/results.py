"""Reads what the user's functions return."""

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from kuiper._base.tensors import same_values
from kuiper.boundary.functions import EVALUATE, LOCAL_UPDATE, STEPS, TRAIN_STEP
from kuiper.boundary.state import leaves_by_path
from kuiper.errors import JobFailed, SpecError
from kuiper.tasks.calling import is_number
from kuiper.tasks.notices import warn_once

_LOAD = "if you have trained a copy, end with model.load_state_dict(copy.state_dict())"


def copy_weights(module: nn.Module) -> dict[str, Tensor]:
    """Return the module's tensors before a call, for `read_result`. Frozen parameters need no copy."""
    return {
        name: each if isinstance(each, nn.Parameter) and not each.requires_grad else each.detach().clone()
        for name, each in (
            *module.named_parameters(remove_duplicate=False),
            *module.named_buffers(remove_duplicate=False),
        )
        if not is_lazy(each)
    }


def may_hold_weights(result: Any) -> bool:
    """Return True if a result has more than numbers."""
    items = result.values() if isinstance(result, Mapping) else result if isinstance(result, tuple | list) else [result]
    return not all(each is None or is_number(each) for each in items)


def read_result(key: str, result: Any, module: nn.Module, before: Mapping[str, Tensor] | None = None) -> dict[Any, Any]:
    """Return the numbers in the result of the function with a spec key, by name. The loss is named `loss`.

    Args:
        before: the result of `copy_weights`. With it, the function may also return the change of the weights.

    Raises:
        SpecError: a step has no loss that is one number, or returns weights that are not the module's.
        JobFailed: a `peer_update` or a `server_update` returns something else than a dict of numbers.
    """
    if key == EVALUATE and not (isinstance(result, Mapping) and result):
        raise SpecError(f"returns {result!r:.80}", "return a dict of numbers, such as {'f1': 0.9}", key=key)
    has_weights = isinstance(result, Mapping) and key not in (TRAIN_STEP, EVALUATE) and _names_weights(result, module)
    if key not in STEPS and (has_weights or not isinstance(result, Mapping | None)):
        found = "weights" if has_weights else f"a {type(result).__name__}"
        remedy = "change the model in place, and return nothing or a dict of numbers"
        raise JobFailed(f"it returns {found}", remedy, key=key)
    if key == LOCAL_UPDATE and not (isinstance(result, Mapping | None) or is_number(result)):
        result = _named_items(result if isinstance(result, tuple | list) else [result], module, before or {})
    items = dict(result) if isinstance(result, Mapping) else {"loss": result}
    if has_weights:
        weights = {name: items.pop(name) for name in module.state_dict() if name in items}
        if name := _foreign_tensor(weights, module, before or {}):
            warn_once(module, f"{key}: it returns {name}, which is not the model's and is not sent; {_LOAD}")
    for name, value in items.items() if key == EVALUATE else ():
        with suppress(TypeError, ValueError, RuntimeError):  # A score may also be an array of one value, or a text.
            items[name] = float(value.item() if hasattr(value, "item") else value)
    loss = items.get("loss")
    if not (is_number(loss) or key not in STEPS or (loss is None and key == LOCAL_UPDATE)):
        remedy = "return one number for the loss, or a dict with `loss` and other numbers"
        raise SpecError(f"it returns {_described(loss)} as the loss", remedy, key=key)
    numbers = {name: value for name, value in items.items() if is_number(value)}
    for name in (name for name, value in items.items() if name not in numbers and value is not None):
        what = _described(items[name]) if isinstance(items[name], Tensor) else f"a {type(items[name]).__name__}"
        text = f"it returns {what} as {name}, which is neither recorded nor sent"
        warn_once(module, f"{key}: {text}; return one number per name")
    return numbers


def _described(value: Any) -> str:
    return f"a tensor of shape {list(value.shape)}" if isinstance(value, Tensor) else f"{value!r:.80}"


def _names_weights(result: Mapping[Any, Any], module: nn.Module) -> bool:
    names = {name for name, each in result.items() if getattr(each, "ndim", 0) and not is_number(each)}
    return bool(names) and not names.isdisjoint(module.state_dict())


def _named_items(items: Sequence[Any], module: nn.Module, before: Mapping[str, Tensor]) -> dict[Any, Any]:
    """Return the numbers of a tuple such as (state_dict, loss) by name, after checking its weights."""
    named, unnamed, foreign, fields = {}, [], {}, getattr(items, "_fields", None)
    items = [item.state_dict() if isinstance(item, nn.Module) else item for item in items]
    for index, item in enumerate(items):
        if is_number(item) and fields:
            named[fields[index]] = item
        elif not is_number(item) and _holds_weights(item, module):
            foreign[index] = _foreign_tensor(item, module, before)
        elif isinstance(item, Mapping):
            named |= {name: value for name, value in item.items() if is_number(value)}
        elif item is not None:
            unnamed.append(item)
    for index, name in (item for item in foreign.items() if item[1]):
        text = f"it returns {name}" + f" in item {index}" * (len(items) > 1)
        has_trained = any(not _equal(before.get(key, each), each.detach()) for key, each in module.named_parameters())
        if not has_trained or (all(foreign.values()) and _holds_weights(items[index], module, at_least=2)):
            raise SpecError(
                f"{text}, which is neither the model's weights nor their change, and only those are sent",
                f"{_LOAD}; apply a scaled or clipped update to the model; send other tensors in `upload`",
                key=LOCAL_UPDATE,
            )
        warn_once(module, f"local_update: {text}, which is not sent with the model; to send it, put it in `upload`")
    is_one_float = len(unnamed) == 1 and is_number(unnamed[0]) and torch.as_tensor(unnamed[0]).is_floating_point()
    if is_one_float and "loss" not in named:
        return named | {"loss": unnamed[0]}
    return named


def _holds_weights(tree: Any, module: nn.Module, at_least: int = 1) -> bool:
    """Return True if a tree has the names of weights, the model's size, or `at_least` different sizes of its weights.

    One such size may be chance: class prototypes are shaped like the last layer. The size of a bias never counts.
    """
    own, parameters = module.state_dict(), list(module.parameters())
    trained = [each for each in parameters if each.requires_grad]
    tensors = [each for each in own.values() if isinstance(each, Tensor)]
    floats = [each for each in tensors if each.is_floating_point()]
    sizes = {each.numel() for each in [each for each in trained if each.ndim > 1] or trained}
    totals = {sum(each.numel() for each in group) for group in (parameters, trained, tensors, floats)}
    found = {path: math.prod(leaf.shape) for path, leaf in leaves_by_path(tree) if getattr(leaf, "ndim", 0)}
    if any(own.keys() & path for path in found) or totals & {*found.values(), sum(found.values())} - {0}:
        return True
    return len(sizes.intersection(found.values())) >= at_least


def _foreign_tensor(tree: Any, module: nn.Module, before: Mapping[str, Tensor]) -> str:
    """Describe a tensor of a tree that is neither weights of the module nor their change; "" if there is none."""
    own = {name: each for name, each in module.state_dict().items() if isinstance(each, Tensor)}
    for path, leaf in leaves_by_path(tree):
        if not (isinstance(leaf, Tensor | np.ndarray) and leaf.ndim):
            continue
        tensor, name = torch.as_tensor(leaf).detach(), path[-1] if path and path[-1] in own else ""
        for names in [[name]] if name else _layouts(module, own):
            if sum(own[each].numel() for each in names) == tensor.numel():
                now = _joined(own, names).reshape(tensor.shape)
                if _equal(tensor, now) or (
                    before.keys() >= {*names} and _is_change(tensor, now, _joined(before, names))
                ):
                    break
        else:
            return f"a tensor {name or f'of shape {list(tensor.shape)}'}"
    return ""


def _layouts(module: nn.Module, own: Mapping[str, Tensor]) -> Iterator[list[str]]:
    """Yield the names of the tensors that a returned one may consist of: a single one, or a flattened model."""
    yield from ([name] for name in own)
    parameters = {name: each for name, each in module.named_parameters() if name in own}
    yield list(parameters)
    yield [name for name, each in parameters.items() if each.requires_grad]
    yield list(own)
    yield [name for name, each in own.items() if each.is_floating_point()]


def _joined(tensors: Mapping[str, Tensor], names: Sequence[str]) -> Tensor:
    return torch.cat([tensors[name].flatten() for name in names]) if len(names) > 1 else tensors[names[0]]


def _is_change(tensor: Tensor, now: Tensor, before: Tensor) -> bool:
    """Return True for `now - before`, or for its negative, which FedOpt calls the pseudo-gradient."""
    if not now.is_floating_point() or before.numel() != now.numel():
        return False
    change = now - before.to(now).reshape(now.shape)
    return any(torch.allclose(tensor.to(now), each, atol=0, equal_nan=True) for each in (change, -change))


def _equal(tensor: Tensor, own: Any) -> bool:
    if not isinstance(own, Tensor) or tensor.shape != own.shape:
        return False
    return tensor.data_ptr() == own.data_ptr() or same_values(tensor.to(own), own)
