"""Forward passes on slices of a batch, with the evidence that they give the outputs of the whole batch."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode

from kuiper.learner.module.probe import compiler_stance

_METADATA = frozenset({"__get__", "__len__", "dim", "size"})
_OPERATORS = frozenset({
    "linear", "conv", "embedding", "batch_norm", "group_norm", "layer_norm", "dropout", "relu", "leaky_relu",
    "hardtanh", "tanh", "softmax", "log_softmax", "max_pool", "avg_pool", "adaptive_avg_pool", "mean", "add", "sub",
    "mul", "div", "cat", "pad", "flatten", "view", "reshape", "squeeze", "unsqueeze", "permute", "contiguous", "float",
})  # fmt: skip
"""Operators whose order of arithmetic depends only on shapes, so that one comparison holds for all later values.
Sigmoid and its relatives are missing, because a few values round differently at the end of a tensor."""


class Traced(NamedTuple):
    """A forward pass on B samples: its outputs, its operators, and checksums (operators, B) of their results."""

    outputs: Tensor
    operators: str
    checksums: np.ndarray


def traced(forward: Callable[[Tensor], Any], inputs: Tensor, with_checksums: bool) -> Traced | None:
    """Run a forward pass. Return None if it fails, is compiled, or uses an operator that may combine samples."""
    try:
        with compiler_stance("fail_on_recompile"), _Tracer(len(inputs), with_checksums) as tracer:
            outputs = forward(inputs)
    except Exception:  # A model may accept only whole batches. Any other error recurs when it gets one.
        return None
    is_plain = tracer.is_samplewise and outputs is tracer.last and outputs.dim() <= 2 and outputs.is_contiguous()
    return Traced(outputs, repr(tracer.operators), np.array(tracer.checksums)) if is_plain else None


def agree(whole: Traced, slices: Sequence[Traced]) -> bool:
    """Return True if every operator gave the same bits. Constant results, as of zero weights, prove nothing."""
    is_equal = np.array_equal(np.hstack([each.checksums for each in slices]), whole.checksums)
    return is_equal and (len(slices) == 1 or bool(np.ptp(whole.checksums, axis=1).all()))


class _Tracer(TorchFunctionMode):
    def __init__(self, samples: int, with_checksums: bool) -> None:
        super().__init__()
        self._samples, self._with_checksums, self.is_samplewise = samples, with_checksums, True
        self.operators, self.checksums, self.last = list[Any](), list[np.ndarray](), torch.empty(0)

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result, name = function(*args, **(kwargs or {})), function.__name__
        if name in _METADATA and not isinstance(result, Tensor):
            return result
        is_known = name.strip("_").removesuffix("1d").removesuffix("2d") in _OPERATORS
        if not (is_known and type(result) is Tensor and result.shape[:1] == (self._samples,)):
            self.is_samplewise = False  # The model may catch the exception.
            raise NotImplementedError(name)
        arguments = () if name in ("view", "reshape") else (*args, *(kwargs or {}).values())
        options = [each for each in arguments if isinstance(each, int | float)]
        self.operators.append((name, result.shape[1:], result.stride()[1:], options))
        if self._with_checksums:
            bits = result.numpy().view(f"u{result.element_size()}")
            self.checksums.append(bits.sum(tuple(range(1, bits.ndim)), bits.dtype))
        self.last = result
        return result
