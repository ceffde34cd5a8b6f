"""Stochastic gradient descent whose gradients are taken at an average of the iterates."""

from dataclasses import dataclass

import torch
from torch import Tensor

from kuiper.optim.averaging import averaging_weight
from kuiper.optim.base import State


@dataclass(frozen=True)
class Anytime:
    """w <- Proj(w - lr alpha g), x <- (1 - gamma) x + gamma w, with g the gradient at x (Cutkosky 2019).

    theta is x, the query point: it is what workers get and what is evaluated. The iterate w is state.

    Args:
        lr: learning rate, multiplied by each step's lr_scale.
        variant: at step t, 'repo' has alpha = 1 and gamma = 2/(t+1), rounded to three places and at least 0.01, as the
            code of Dahan & Levy (2024); 'paper' has alpha = t and gamma = 2/(t+2), with which x is the average of
            all iterates, from the start on, weighted by 1, 2, 3...
        gamma: a fixed weight of the iterate instead, in (0, 1]; 1 is plain descent.
        floor: least gamma of the schedule; None for that of the variant, 0.01 or 0.
        radius: of the ball around the origin, of all parameters together, to which w is projected; None for no
            projection. (The code of Levy's mu2-SGD projects each tensor by itself.)
        weight_decay: L2 penalty at x, added to the gradient.

    Raises:
        SpecError: an unknown variant (at the first step).
    """

    lr: float = 0.1
    variant: str = "repo"
    gamma: float | None = None
    floor: float | None = None
    radius: float | None = None
    weight_decay: float = 0.0

    def init(self, theta: Tensor) -> State:
        """iterate: a copy of theta; step: int64 per node, () for one theta and (k,) for a block."""
        step = torch.zeros(theta.shape[:-1], dtype=torch.int64, device=theta.device)
        return {"iterate": theta.clone(), "step": step}

    def step(
        self, theta: Tensor, gradient: Tensor, state: State, lr_scale: float = 1.0, out: Tensor | None = None
    ) -> tuple[Tensor, State]:
        """One step of theta (d,) or (k, d); the inputs are not changed, unless `out` is theta."""
        if self.weight_decay:
            gradient = gradient + theta * self.weight_decay
        # Separate products and sums: see kuiper.optim.sgd on fused operations.
        steps = state["step"] + 1
        size, kept, gamma = self._factors(steps, theta, lr_scale)
        iterate = state["iterate"] - gradient * size
        if self.radius is not None:
            norm = torch.linalg.vector_norm(iterate, dim=-1, keepdim=True, dtype=torch.float64)
            iterate = iterate * (self.radius / norm).clamp(max=1.0).to(theta.dtype)
        return torch.add(theta * kept, iterate * gamma, out=out), {"iterate": iterate, "step": steps}

    def _factors(self, steps: Tensor, theta: Tensor, lr_scale: float) -> tuple[Tensor, Tensor, Tensor]:
        """Step size, 1 - gamma and gamma per node, (..., 1) in theta's dtype."""
        counts = steps.reshape(-1).tolist()
        sizes = [self.lr * lr_scale * (t if self.variant == "paper" else 1) for t in counts]
        gammas = [self._gamma(t) for t in counts]
        factors = torch.tensor([sizes, [1 - gamma for gamma in gammas], gammas], dtype=torch.float64)
        size, kept, gamma = factors.to(theta.device, theta.dtype).reshape(3, *steps.shape, 1)
        return size, kept, gamma

    def _gamma(self, t: int) -> float:
        if self.gamma is not None:
            return self.gamma
        return averaging_weight(2 / (t + 2 if self.variant == "paper" else t + 1), self.variant, self.floor)
