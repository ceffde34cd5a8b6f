"""Optimizer steps that overwrite the optimizer's state, with the same results as the pure `step`.

An optimizer class opts in, and its subclasses do not inherit the choice:

- `elementwise = True` declares that each value moves independently of all others. Each state tensor then has the shape
  of theta, or is a counter. Large models are stepped piece by piece.
- `step_` is a `step` that may overwrite its `state` argument.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor

from kuiper._base.memory.buffers import empty_like
from kuiper._base.memory.pieces import is_large, spans
from kuiper.optim.base import Optimizer, State
from kuiper.optim.sgd import SGD
from kuiper.optim.split import SplitOptimizer


def is_elementwise(optimizer: Optimizer) -> bool:
    """Return True if `PiecewiseStep` can apply an optimizer."""
    inner = optimizer.optimizer if type(optimizer) is SplitOptimizer else optimizer
    return bool(vars(type(inner)).get("elementwise"))


def step_in_place(
    optimizer: Optimizer, theta: Tensor, gradient: Tensor, state: State, lr_scale: float, out: Tensor | None = None
) -> tuple[Tensor, State]:
    """Take `optimizer.step` on theta (d,) or (k, d). The caller gives up `state`, and continues with the new one."""
    large = is_large(theta.shape[-1])
    if not (large and is_elementwise(optimizer)):
        step = _step_of(optimizer) if large else optimizer.step
        return step(theta, gradient, state, lr_scale, **({} if out is None else {"out": out}))
    out = empty_like(theta) if out is None else out
    nodes: Sequence[Any] = range(len(theta)) if theta.dim() == 2 else [...]
    for node in nodes:
        own = {name: each[node] for name, each in state.items()}
        PiecewiseStep(optimizer, theta[node], own, lr_scale, out[node])(0, gradient[node])
    return out, state


def _step_of(optimizer: Any) -> Callable[..., tuple[Tensor, State]]:
    return optimizer.step_ if "step_" in vars(type(optimizer)) else optimizer.step


class PiecewiseStep:
    """One step of an elementwise optimizer, as a sink for the pieces of the gradient.

    Args:
        theta: (d,) the model before the step.
        state: of this model; updated in place. None for a first step whose state is not needed afterwards.
        out: (d,) receives the model after the step; theta itself is allowed.
        origin: (d,) to subtract from the new model, which makes `out` an update.
    """

    def __init__(
        self,
        optimizer: Optimizer,
        theta: Tensor,
        state: State | None,
        lr_scale: float,
        out: Tensor,
        origin: Tensor | None = None,
    ) -> None:
        self._optimizer, self._parameters = optimizer, len(theta)
        if isinstance(optimizer, SplitOptimizer):
            self._optimizer, self._parameters = optimizer.optimizer, optimizer.parameters
        if state is None and type(self._optimizer) is SGD and not self._optimizer.nesterov:
            self._optimizer = replace(self._optimizer, momentum=0.0)  # the first momentum is the gradient
        self._step = _step_of(self._optimizer)
        self._theta, self._state, self._lr_scale, self._out, self._origin = theta, state, lr_scale, out, origin
        self._counters = {name: each.clone() for name, each in (state or {}).items() if not each.dim()}

    def __call__(self, offset: int, gradient: Tensor) -> None:
        parameters = min(max(self._parameters - offset, 0), len(gradient))
        for span in spans(parameters, gradient):
            self._move(slice(offset + span.start, offset + span.stop), gradient[span])
        if parameters < len(gradient):  # running buffers, see `SplitOptimizer`
            rest = slice(offset + parameters, offset + len(gradient))
            torch.sub(self._theta[rest], gradient[parameters:], out=self._out[rest])
            self._subtract_origin(rest)

    def _move(self, span: slice, gradient: Tensor) -> None:
        theta, state = self._theta[span], self._state
        if state is None:
            self._step(theta, gradient, self._optimizer.init(theta), self._lr_scale, out=self._out[span])
        else:
            places = {name: each[span] if each.dim() else each for name, each in state.items()}
            _, after = self._step(theta, gradient, places | self._counters, self._lr_scale, out=self._out[span])
            for name, place in places.items():
                if after[name] is not place:
                    place.copy_(after[name])
        self._subtract_origin(span)

    def _subtract_origin(self, span: slice) -> None:
        if self._origin is not None:
            self._out[span].sub_(self._origin[span])
