"""Adaptive server optimisers of federated learning (Reddi et al. 2021, "Adaptive Federated Optimization", algorithm 2).

Their gradient is the mean update of the clients, negated: D = -g. Unlike Adam they correct no bias, tau is added to a
root that begins at tau, and is much larger than eps.
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass

import torch
from torch import Tensor

from kuiper.optim.base import State


@dataclass(frozen=True)
class Adaptive(ABC):
    """m <- beta1 m + (1 - beta1) g, theta <- theta - lr m / (sqrt(v) + tau), with a v of each subclass.

    Args:
        lr: server learning rate (eta), multiplied by each step's lr_scale.
        tau: degree of adaptivity; v begins at tau^2.
        beta1: weight of the past in m, in [0, 1); 0 is no momentum.
    """

    lr: float = 0.01
    tau: float = 1e-3
    beta1: float = 0.9

    @abstractmethod
    def _second(self, second: Tensor, square: Tensor) -> Tensor:
        """Return the next v from v and g^2."""

    def init(self, theta: Tensor) -> State:
        """first: m, zeros like theta; second: v, like theta."""
        return {"first": torch.zeros_like(theta), "second": torch.full_like(theta, self.tau**2)}

    def step(
        self, theta: Tensor, gradient: Tensor, state: State, lr_scale: float = 1.0, out: Tensor | None = None
    ) -> tuple[Tensor, State]:
        """One step of theta (d,) or (k, d); the inputs are not changed."""
        # Separate products and sums: see kuiper.optim.sgd on fused operations.
        first = (state["first"] * self.beta1).add_(gradient * (1 - self.beta1))
        second = self._second(state["second"], gradient * gradient)
        move = (first / second.sqrt().add_(self.tau)).mul_(self.lr * lr_scale)
        return torch.sub(theta, move, out=out), {"first": first, "second": second}


@dataclass(frozen=True)
class FedAdagrad(Adaptive):
    """v <- v + g^2."""

    beta1: float = 0.0

    def _second(self, second: Tensor, square: Tensor) -> Tensor:
        return second + square


@dataclass(frozen=True)
class FedAdam(Adaptive):
    """v <- beta2 v + (1 - beta2) g^2.

    Args:
        beta2: weight of the past in v, in [0, 1).
    """

    beta2: float = 0.99

    def _second(self, second: Tensor, square: Tensor) -> Tensor:
        return (second * self.beta2).add_(square * (1 - self.beta2))


@dataclass(frozen=True)
class FedYogi(FedAdam):
    """v <- v - (1 - beta2) g^2 sign(v - g^2): it changes by g^2 at most, so v falls slowly where gradients get small.

    Args:
        initial: v before the first step: 'tau_squared', as the paper has it; 'tau', FedScale's; or 'first_change',
            Oort's: the first step is along the plain gradient, with lr 1, and v is its square.
    """

    initial: str = "tau_squared"

    def _second(self, second: Tensor, square: Tensor) -> Tensor:
        return second - (square * (1 - self.beta2)).mul_((second - square).sign_())

    def init(self, theta: Tensor) -> State:
        """first and second as of `Adaptive`; for 'first_change' also step, int64 per node."""
        state = super().init(theta)
        if self.initial == "tau":
            state["second"].fill_(self.tau)
        if self.initial == "first_change":
            state["step"] = torch.zeros(theta.shape[:-1], dtype=torch.int64, device=theta.device)
        return state

    def step(
        self, theta: Tensor, gradient: Tensor, state: State, lr_scale: float = 1.0, out: Tensor | None = None
    ) -> tuple[Tensor, State]:
        """One step of theta (d,) or (k, d); the inputs are not changed."""
        moved, new_state = super().step(theta, gradient, state, lr_scale)
        if self.initial == "first_change":
            first = (state["step"] == 0).unsqueeze(-1)
            moved = torch.where(first, theta - gradient, moved)
            new_state["second"] = torch.where(first, gradient * gradient, new_state["second"])
            new_state["step"] = state["step"] + 1
        return (moved if out is None else out.copy_(moved)), new_state
