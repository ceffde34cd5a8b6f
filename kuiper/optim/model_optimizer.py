"""The optimizer step on a whole model: gradient clipping, parameters without a gradient, and running buffers."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import torch
from torch import Tensor

from kuiper._base.memory.transfer import upload
from kuiper.optim.base import State
from kuiper.optim.in_place import step_in_place
from kuiper.optim.split import SplitOptimizer
from kuiper.optim.torch_optimizer import TorchOptimizer


@dataclass(frozen=True)
class ModelOptimizer(SplitOptimizer):
    """A `SplitOptimizer` that clips gradients and skips parameters that got none.

    A tensor is skipped if its flag and its whole gradient are zero. Its values, its optimizer state and its step count
    then stay as they are, as in `torch.optim`. The flag alone does not decide, so an attacker cannot freeze a tensor
    by cancelling the honest flags.

    Args:
        flagged: number of values in each trainable tensor, if gradients end with one flag per tensor.
        max_norm: of each node's gradient, as in `torch.nn.utils.clip_grad_norm_`.
    """

    flagged: tuple[int, ...] = ()
    max_norm: float | None = None

    def init(self, theta: Tensor) -> State:
        """Return the initial state. With flags, each tensor has its own copy of counters such as Adam's step."""
        state = super().init(theta)
        if not self.flagged or isinstance(self.optimizer, TorchOptimizer):
            return state
        lead = theta.shape[:-1]
        return {
            name: each[..., None, None].repeat(*[1] * len(lead), len(self.flagged), 1) if each.shape == lead else each
            for name, each in state.items()
        }

    def step(
        self, theta: Tensor, gradient: Tensor, state: State, lr_scale: float = 1.0, out: Tensor | None = None
    ) -> tuple[Tensor, State]:
        """Take one step of theta (size,) or (k, size). The inputs are not changed, unless `out` is theta."""
        return self._step(theta, gradient, state, lr_scale, out, self.optimizer.step)

    def step_(
        self, theta: Tensor, gradient: Tensor, state: State, lr_scale: float = 1.0, out: Tensor | None = None
    ) -> tuple[Tensor, State]:
        """Take a `step` that may overwrite the state."""
        return self._step(theta, gradient, state, lr_scale, out, partial(step_in_place, self.optimizer))

    def _step(
        self,
        theta: Tensor,
        gradient: Tensor,
        state: State,
        lr_scale: float,
        out: Tensor | None,
        step_all: Callable[..., tuple[Tensor, State]],
    ) -> tuple[Tensor, State]:
        out = torch.empty_like(theta) if out is None else out
        ends = (self.parameters, theta.shape[-1] - len(self.flagged))
        (values, buffers, _), (direction, change, flags), (new_values, new_buffers, no_flags) = (
            each.tensor_split(ends, dim=-1) for each in (theta, gradient, out)
        )
        torch.sub(buffers, change, out=new_buffers)
        no_flags.zero_()
        if self.max_norm is not None:
            direction = _clipped(direction, self.max_norm)
        if not self.flagged:
            return out, step_all(values, direction, state, lr_scale, out=new_values)[1]
        used = (flags != 0) | torch.stack([part.any(-1) for part in direction.split(list(self.flagged), -1)], -1)
        if isinstance(self.optimizer, TorchOptimizer):
            return out, self.optimizer.step(values, direction, state, lr_scale, new_values, used)[1]
        new_values.copy_(values)
        state = {name: each.clone() for name, each in state.items()}
        nodes: Sequence[Any] = range(len(theta)) if theta.dim() == 2 else [...]
        for node in nodes:
            own = {name: each[node] for name, each in state.items()}
            self._step_used(new_values[node], direction[node], own, lr_scale, used[node].tolist())
        return out, state

    def _step_used(self, theta: Tensor, gradient: Tensor, state: State, lr_scale: float, used: list[bool]) -> None:
        """Update the used tensors of one node in place. Tensors with equal counters take their step together."""
        counters = {name: each for name, each in state.items() if each.shape == (len(used), 1)}
        counts = [each.flatten().tolist() for each in counters.values()]
        groups: dict[tuple[float, ...], list[int]] = {}
        for index in range(len(used)):
            if used[index]:
                groups.setdefault(tuple(each[index] for each in counts), []).append(index)
        for members in groups.values():
            before = {
                name: each[members[0], 0] if name in counters else torch.cat(self._parts(each, members))
                for name, each in state.items()
            }
            values, direction = (torch.cat(self._parts(each, members)) for each in (theta, gradient))
            moved, after = self.optimizer.step(values, direction, before, lr_scale)
            sizes = [self.flagged[index] for index in members]
            for whole, new in ((theta, moved), *((state[name], after[name]) for name in after.keys() - counters)):
                for part, value in zip(self._parts(whole, members), new.split(sizes), strict=True):
                    part.copy_(value)
            for name, each in counters.items():
                each[upload(torch.tensor(members), each.device)] = after[name].clone()

    def _parts(self, flat: Tensor, members: list[int]) -> list[Tensor]:
        parts = flat.split(list(self.flagged))
        return [parts[index] for index in members]


def _clipped(gradient: Tensor, max_norm: float) -> Tensor:
    if gradient.dim() == 2:  # One node at a time, so that the result does not depend on the size of the block.
        return torch.stack([_clipped(each, max_norm) for each in gradient])
    norm = torch.linalg.vector_norm(gradient, dtype=torch.float64)
    return gradient * (max_norm / (norm + 1e-6)).clamp(max=1.0).to(gradient.dtype)
