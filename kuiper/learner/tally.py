"""Count what each node trains on, and with which optimizer, where the user's code decides that."""

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from numbers import Real
from typing import Any, NamedTuple

import numpy as np
import torch

from kuiper._base.scoped import assigned
from kuiper.optim import Optimizer, SplitOptimizer
from kuiper.optim._nested import innermost
from kuiper.optim.torch_optimizer import TorchOptimizer

STATELESS, RESET, KEPT = 0.0, 1.0, 2.0
"""An optimizer has no state, begins a round with a new one, or continues with that of an earlier round."""


class Trained(NamedTuple):
    """Some training of one node. `lr` and `last_lr` belong to its first and last step. NaN means unknown."""

    samples: float = 0.0
    steps: float = 0.0
    momentum: float = math.nan
    weight_decay: float = math.nan
    lr: float = math.nan
    last_lr: float = math.nan
    optimizer_state: float = math.nan
    optimizer: str = ""

    def followed_by(self, later: Trained) -> Trained:
        first = self if self.steps else later
        last = later if later.steps and later.optimizer == first.optimizer else first
        samples, steps = self.samples + later.samples, self.steps + later.steps
        return first._replace(samples=samples, steps=steps, last_lr=last.last_lr)


def largest(groups: Sequence[Mapping[str, Any]], name: str) -> float:
    """Return the largest value of an option in some parameter groups. Reading one from a GPU would make it wait."""
    values = [group.get(name, 0.0) for group in groups]
    return float(max(values)) if values and all(map(_is_readable, values)) else math.nan


def _is_readable(value: Any) -> bool:
    return isinstance(value, (float, Real)) or (isinstance(value, torch.Tensor) and value.is_cpu and value.numel() == 1)


def _first_beta(group: Mapping[str, Any]) -> Any:
    betas = group.get("betas", group.get("beta1", 0.0))
    return betas[0] if isinstance(betas, tuple | list) and betas else betas


def has_history(optimizer: torch.optim.Optimizer) -> bool:
    """Return True if an optimizer's state comes from earlier steps. A new Adagrad has state, but no history."""
    for state in _parameter_states(optimizer):
        values = [state["step"]] if "step" in state else state.values()
        if any(each.any() if isinstance(each, torch.Tensor) else each for each in values):
            return True
    return False


def _parameter_states(optimizer: torch.optim.Optimizer) -> Iterator[Mapping[str, Any]]:
    return (each for each in getattr(optimizer, "state", {}).values() if isinstance(each, Mapping))


def _has_state(optimizer: Optimizer | torch.optim.Optimizer) -> bool | None:
    """Return True if an optimizer has state, which one of torch shows only after a step; None if that is unknown."""
    if isinstance(optimizer, TorchOptimizer):
        return optimizer.keeps_state
    if isinstance(optimizer, torch.optim.Optimizer):
        if any(each is not None for state in _parameter_states(optimizer) for each in state.values()):
            return True
        return False if isinstance(optimizer, torch.optim.SGD) else None  # Others may use attributes of their own.
    return bool(optimizer.init(torch.zeros(1))) if type(optimizer).__module__.startswith("kuiper.") else None


def one_step(optimizer: Optimizer | torch.optim.Optimizer, lr_scale: float = 1.0, continues: bool = False) -> Trained:
    """Describe a step of one of kuiper's or torch's optimizers. Adam's beta1 counts as its momentum.

    Args:
        continues: True if the round begins with the optimizer's state from an earlier one.
    """
    if isinstance(optimizer, SplitOptimizer):
        return one_step(optimizer.optimizer, lr_scale, continues)
    state = {None: math.nan, False: STATELESS, True: KEPT if continues else RESET}[_has_state(optimizer)]
    if isinstance(optimizer, TorchOptimizer):
        lr = float(max(optimizer.learning_rates)) * lr_scale
        return one_step(innermost(optimizer.main_optimizer))._replace(lr=lr, last_lr=lr, optimizer_state=state)
    if isinstance(optimizer, torch.optim.Optimizer):
        groups = optimizer.param_groups
    else:
        groups = [{**getattr(optimizer, "__dict__", {}), "lr": getattr(optimizer, "lr", None)}]
    betas = [{"momentum": _first_beta(group), **group} for group in groups]
    name = "Nesterov " * bool(groups[0].get("nesterov")) + type(optimizer).__name__
    lr = largest(groups, "lr") * lr_scale
    return Trained(0.0, 1.0, largest(betas, "momentum"), largest(groups, "weight_decay"), lr, lr, state, name)


class Tally:
    """The training of each node since `take`. The user's loops are always counted, and other steps only if `is_on`.

    Attributes:
        continues: True if those other steps continue with the optimizer's state from the round before.
    """

    def __init__(self) -> None:
        self.is_on = self.continues = False
        self._nodes: dict[int, Trained] = {}

    def add(self, by_node: Mapping[int, Trained]) -> None:
        for node, trained in by_node.items():
            self._nodes[node] = self._nodes[node].followed_by(trained) if node in self._nodes else trained

    def count(
        self, nodes: np.ndarray, samples: int, steps: int = 0, optimizer: Optimizer | None = None, lr_scale: float = 1.0
    ) -> None:
        """Add the same samples and steps to some nodes (k,)."""
        if self.is_on:
            trained = Trained() if optimizer is None else one_step(optimizer, lr_scale, self.continues)
            self.add(dict.fromkeys(nodes.tolist(), trained._replace(samples=samples, steps=steps)))

    def take(self) -> dict[int, Trained]:
        """Return the counts, and start again."""
        taken, self._nodes = self._nodes, {}
        return taken

    def paused(self) -> AbstractContextManager[None]:
        """Leave out the training within a block."""
        return assigned(self, _nodes={})
