"""Calls of a module on nested inputs, and the predictions within its nested outputs."""

from collections.abc import Callable, Mapping
from functools import lru_cache
from numbers import Real
from typing import Any

import numpy as np
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

from kuiper._base.signatures import signature
from kuiper._base.user_code import call_user
from kuiper.data.whole_batch import model_inputs
from kuiper.errors import SpecError

_PREDICTION_KEYS = ("logits", "out", "output", "prediction", "pred")


class Substituted:
    """A module with another function in place of its call; attributes are still those of the module."""

    def __init__(self, module: nn.Module, call: Callable[..., Any]) -> None:
        self._module, self._call = module, call

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._call(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._module, name)


def call_module(module: nn.Module, inputs: Any) -> Any:
    """Call `module(*inputs)` for a tuple and `module(**inputs)` for a dict, if its signature accepts that.

    In all other cases the module gets the inputs as one argument.
    """
    inputs = model_inputs(inputs)
    if isinstance(inputs, Tensor):
        return call_user("model", module, inputs)
    if isinstance(inputs, Mapping) and _accepts(module.forward, 0, tuple(inputs)):
        return call_user("model", module, **inputs)
    if isinstance(inputs, tuple | list) and _accepts(module.forward, len(inputs), ()):
        return call_user("model", module, *inputs)
    return call_user("model", module, inputs)


def predictions(outputs: Any) -> Tensor:
    """Return the predictions in a module's output: `logits` of a dict or object, or the first item of a tuple.

    Raises:
        SpecError: the output does not say which of its parts they are.
    """
    if isinstance(outputs, Tensor):
        return outputs
    for key in _PREDICTION_KEYS:
        found = outputs.get(key) if isinstance(outputs, Mapping) else getattr(outputs, key, None)
        if isinstance(found, Tensor):
            return found
    if isinstance(outputs, Mapping) and len(outputs) == 1:
        return predictions(next(iter(outputs.values())))
    if isinstance(outputs, tuple | list) and outputs:
        is_loss = isinstance(outputs[0], Tensor) and not outputs[0].dim() and len(outputs) > 1
        return predictions(outputs[1:] if is_loss else outputs[0])
    found = f"the keys {', '.join(map(str, outputs))}" if isinstance(outputs, Mapping) else type(outputs).__name__
    raise SpecError(
        f"forward returns {found}, and the task needs one tensor of predictions",
        "name them with `predictions: NAME`, or write `task: custom` with your own `loss`",
        key="model",
    )


def is_number(value: Any) -> bool:
    """Return True for a real number, also as a NumPy array without dimensions, or a tensor with one value."""
    value = value[()] if isinstance(value, np.ndarray) else value
    return value.numel() == 1 if isinstance(value, Tensor) else isinstance(value, Real)


def select(batch: Any, samples: slice | Tensor, count: int) -> Any:
    """Return some of the `count` samples of a nested batch. Tensors without a sample dimension stay whole."""
    return tree_map_only(Tensor, lambda each: each[samples] if each.dim() and len(each) == count else each, batch)


@lru_cache(maxsize=4)
def _accepts(forward: Callable[..., Any], positional: int, keywords: tuple[str, ...]) -> bool:
    try:
        signature(forward).bind(*range(positional), **dict.fromkeys(keywords))
    except TypeError:
        return False
    except ValueError:  # TorchScript methods have no signature.
        return True
    return True
