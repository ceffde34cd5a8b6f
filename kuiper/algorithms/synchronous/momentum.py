"""Rows of a block of workers: gradients, and the momentum that is kept of them."""

import numpy as np
import torch

from kuiper.algorithms.root import ROOT_NODE
from kuiper.learner import Learner
from kuiper.optim import State
from kuiper.optim.worker_momentum import Damped, WorkerMomentum


class MomentumRows:
    """Computes gradients of a block of nodes, and what its worker momentum makes of them.

    BatchNorm's statistics behind the parameters are averages already: they stay those of the gradient at the new
    model.

    Args:
        learner: computes the gradients.
        momentum: of the workers.

    Attributes:
        work: samples that a row takes. The first of a momentum that takes two gradients is charged like the rest.
        is_plain: True if the rows are the gradients themselves.
    """

    def __init__(self, learner: Learner, momentum: WorkerMomentum) -> None:
        self._learner = learner
        self._momentum = momentum
        self.work = learner.batch_size * momentum.passes
        self.is_plain = momentum in (Damped(beta=0.0), WorkerMomentum())

    def init(self, nodes: int, theta: torch.Tensor) -> State:
        """Return the state of a block of so many nodes that begin at theta (d,); {} where nothing is kept."""
        return self._momentum.init(theta.expand(nodes, -1), self._learner.parameters)

    @property
    def stateful(self) -> bool:
        """True if nodes keep something between steps."""
        return bool(self._momentum.init(torch.empty(0, 0), 0))

    def compute(
        self, state: State, block: np.ndarray, thetas: torch.Tensor, nodes: np.ndarray, batch: int
    ) -> tuple[torch.Tensor, np.ndarray]:
        """Compute one row per node.

        Args:
            state: of the block (k,), changed in place at `nodes`.
            thetas: (d,) for all nodes, or (m, d), one model each.
            nodes: (m,) of the block.
            batch: number of the batch.

        Returns:
            rows (m, d) and the losses (m,) at thetas.
        """
        rows, losses = self._learner.gradients(thetas, nodes, batch=batch)
        if self.is_plain:
            return rows, losses
        parameters, statistics = rows.tensor_split((self._learner.parameters,), dim=1)

        def gradients(points: torch.Tensor, indices: torch.Tensor) -> torch.Tensor:
            found, _ = self._learner.gradients(points, nodes[indices.numpy(force=True)], batch=batch)
            return found[:, : self._learner.parameters]

        index = torch.from_numpy(np.searchsorted(block, nodes)).to(rows.device)
        sent = self._momentum.step(state, index, parameters, thetas, gradients)
        if isinstance(self._momentum, Damped) and self._momentum.honest_only:
            for attacker in np.flatnonzero(np.isin(nodes, self._learner.batches.adversary.byzantine)).tolist():
                sent[attacker] = parameters[attacker]
        return (torch.cat([sent, statistics], dim=1) if statistics.numel() else sent), losses


class RootWorker:
    """The server as a worker of its own root data, with the same worker momentum as the others."""

    def __init__(self, learner: Learner, momentum: WorkerMomentum, theta: torch.Tensor) -> None:
        self._rows = MomentumRows(learner, momentum)
        self.state = self._rows.init(1, theta)

    def row(self, step: int, theta: torch.Tensor, server_state: State) -> torch.Tensor:
        """Return the gradient or momentum (d,) of a step at the model theta (d,)."""
        return self._rows.compute(self.state, ROOT_NODE, theta, ROOT_NODE, step)[0][0]
