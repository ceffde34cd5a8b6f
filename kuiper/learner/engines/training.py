"""Local training of clients: how they step from the server's model, and how useful they say that they are."""

from dataclasses import dataclass, replace

import numpy as np
import torch

from kuiper.optim import Optimizer, State

Columns = dict[str, np.ndarray]
"""Name -> (k,) float64, a value of each node."""


@dataclass(frozen=True)
class LocalTraining:
    """Optimiser steps on the loss of each client, to which two terms may be added.

    Attributes:
        optimizer: of every client.
        lr_scale: factor of its learning rate.
        mu: weight of the proximal term mu/2 ||w - theta||^2, with theta the model that the client began from.
        offsets: (k, d) added to the gradients of each client; None adds nothing.
        utility: True to return the utility of each client too.
        state: (k, ...) of the optimizer on each client, updated in place; None to begin without state.
        private: positions of private values in the model. The proximal term does not apply to them.
        mask: (k, d) True where the gradients of each client are set to zero; None for nowhere.
    """

    optimizer: Optimizer
    lr_scale: float = 1.0
    mu: float = 0.0
    offsets: torch.Tensor | None = None
    utility: bool = False
    state: State | None = None
    private: torch.Tensor | None = None
    mask: torch.Tensor | None = None

    @property
    def plain(self) -> bool:
        """True if gradients are those of the loss alone."""
        return not self.mu and self.offsets is None and self.mask is None

    def of(self, indices: np.ndarray) -> LocalTraining:
        """Return the training of some of the clients, by their indices (m,)."""
        if self.offsets is None:
            return self
        return replace(self, offsets=self.offsets[torch.from_numpy(indices).to(self.offsets.device)])

    def at(self, clients: slice) -> LocalTraining:
        """Return the training of consecutive clients, whose state is still updated in place."""
        state = None if self.state is None else {name: each[clients] for name, each in self.state.items()}
        offsets, mask = (None if each is None else each[clients] for each in (self.offsets, self.mask))
        return replace(self, offsets=offsets, state=state, mask=mask)

    def initial_state(self, theta: torch.Tensor, index: int | slice) -> State:
        """Return the optimizer state with which the clients at `index` begin, at theta (d,) or (k, d)."""
        if self.state is None:
            return self.optimizer.init(theta)
        return {name: each[index] for name, each in self.state.items()}

    def keep_state(self, state: State, index: int | slice) -> None:
        """Store the final optimizer state of the clients at `index`, if they keep it."""
        for name, each in (self.state or {}).items():
            each[index] = state[name]

    def add_terms(
        self, gradients: torch.Tensor, points: torch.Tensor, theta: torch.Tensor, index: int | slice, parameters: int
    ) -> None:
        """Add the gradients of both terms in place; BatchNorm's statistics behind the parameters have none.

        Args:
            gradients, points: (d + b,) of one client, or (k, d + b), at `index` of the offsets.
            theta: (d + b,) or (k, d + b) that they began from.
            parameters: d.
        """
        own = gradients[..., :parameters]
        if self.mu:  # separate products and sums: see kuiper.optim.sgd on fused operations
            distance = points - theta
            if self.private is not None:
                distance[..., self.private] = 0
            own += distance[..., :parameters].mul_(self.mu)
        if self.offsets is not None:
            own += self.offsets[index]
        if self.mask is not None:
            own.masked_fill_(self.mask[index], 0)


def utilities(squares: np.ndarray, samples: np.ndarray) -> np.ndarray:
    """Return |B| sqrt(mean squared loss) of each client: its statistical utility (Lai et al. 2021, equation 1).

    Args:
        squares: (k,) sums of the squared losses of the samples B.
        samples: (k,) how many these are.
    """
    return np.sqrt(samples * squares)
