"""Momentum that a worker keeps and sends in place of its gradient.

Dimension letters: k nodes of a block, m of them that compute now, d parameters. State has a row per node of the
block, and is changed in place at the m nodes: a node that is left out of a step keeps what it had.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

import torch
from torch import Tensor

from kuiper._base.memory.buffers import empty_like
from kuiper._base.memory.pieces import tiles
from kuiper.optim.averaging import averaging_weight
from kuiper.optim.base import State

Gradients = Callable[[Tensor, Tensor], Tensor]
"""(points (j, w), indices (j,) among the m nodes) -> gradients (j, d) there, of the batches that the rows are of."""


@dataclass(frozen=True)
class WorkerMomentum:
    """No momentum: each gradient is sent as it is. The base of all others.

    Args:
        clip: largest norm of a gradient, to which a longer one is scaled down, here and in all others; None: any.
    """

    clip: float | None = None

    @property
    def passes(self) -> int:
        """Gradients that a row takes."""
        return 1

    def init(self, points: Tensor, parameters: int) -> State:
        """Return the state of k nodes that have sent nothing.

        Args:
            points: (k, w) a model for each; of w values, the first `parameters` are parameters.
        """
        return {}

    def step(self, state: State, index: Tensor, rows: Tensor, points: Tensor, gradients: Gradients) -> Tensor:
        """Return what nodes send in place of their gradients; neither is changed in place.

        Args:
            state: of the block; it is changed in place.
            index: (m,) of the nodes in the block.
            rows: (m, d) their gradients.
            points: (m, w) or (w,) the models that these were taken at.
            gradients: computes others of the same batches.
        """
        return self._clipped(rows)

    def _clipped(self, rows: Tensor) -> Tensor:
        if self.clip is None:
            return rows
        norms = torch.linalg.vector_norm(rows, dim=1, keepdim=True, dtype=torch.float64)
        return rows * torch.where(norms > self.clip, self.clip / norms, 1.0).to(rows.dtype)


@dataclass(frozen=True)
class Damped(WorkerMomentum):
    """m <- beta m + (1 - beta) g.

    Args:
        beta: weight of the past, in [0, 1); 0 keeps no state.
        honest_only: Byzantine workers start their attack from the plain gradient, without momentum or clipping.
        start: 'zero' starts m at 0. With 'gradient', a node's first m is its first g, as in the code of Dahan & Levy.
    """

    beta: float = 0.9
    honest_only: bool = False
    start: str = field(default="zero", kw_only=True)

    def init(self, points: Tensor, parameters: int) -> State:
        """momentum: zeros (k, d); with `start` 'gradient' also sent: (k,) int64, the node's rows so far."""
        if not self.beta:
            return {}
        counts = {"sent": points.new_zeros(len(points), dtype=torch.int64)} if self.start == "gradient" else {}
        return {"momentum": points.new_zeros(len(points), parameters), **counts}

    def step(self, state: State, index: Tensor, rows: Tensor, points: Tensor, gradients: Gradients) -> Tensor:
        """Return the momentum (m, d) of these nodes."""
        rows = self._clipped(rows)
        if not self.beta:
            return rows
        sent = empty_like(rows)
        for nodes, columns in tiles(rows):
            kept = state["momentum"][:, columns]
            momentum = torch.index_select(kept, 0, index[nodes], out=sent[nodes, columns])
            kept.index_copy_(0, index[nodes], momentum.mul_(self.beta).add_(self._fresh(rows[nodes, columns])))
        if self.start == "gradient":
            is_first = state["sent"][index] == 0
            state["momentum"][index[is_first]] = sent[is_first] = rows[is_first]
            state["sent"][index] += 1
        return sent

    def _fresh(self, rows: Tensor) -> Tensor:
        return (1 - self.beta) * rows


@dataclass(frozen=True)
class Undamped(Damped):
    """m <- beta m + g, from 0."""

    def _fresh(self, rows: Tensor) -> Tensor:
        return rows


@dataclass(frozen=True)
class Storm(WorkerMomentum):
    """d <- g(x; z) + (1 - beta) (d - g(x'; z)), with x' the model of the node's row before, and z one batch.

    STORM's corrected momentum (Cutkosky & Orabona 2019, equation 3; their a is beta, fixed here).
    A node's first row is its gradient. Its rows are counted, so a node that is left out of steps corrects its last row,
    however old, by the change of the gradient since then, and one that begins anew begins with beta = 1.

    Args:
        beta: weight of the fresh gradient, in [0, 1]; 1 is no momentum.
    """

    beta: float | None = 0.1

    @property
    def passes(self) -> int:
        """Gradients that a row takes."""
        return 1 if self.beta == 1 else 2

    def init(self, points: Tensor, parameters: int) -> State:
        """corrected: zeros (k, d); point: (k, w) the models of the rows before; sent: (k,) int64, rows so far."""
        return {
            "corrected": points.new_zeros(len(points), parameters),
            "point": points.clone(),
            "sent": torch.zeros(len(points), dtype=torch.int64, device=points.device),
        }

    def step(self, state: State, index: Tensor, rows: Tensor, points: Tensor, gradients: Gradients) -> Tensor:
        """Return the corrected momentum (m, d) of these nodes."""
        sent = state["sent"][index] + 1
        fresh = rows = self._clipped(rows)
        kept = torch.tensor([1 - self._beta(t) for t in sent.tolist()], dtype=rows.dtype, device=rows.device)
        again = kept.nonzero().squeeze(1)
        if len(again):
            earlier = self._clipped(gradients(state["point"].index_select(0, index[again]), again))
            correction = state["corrected"].index_select(0, index[again]).sub_(earlier).mul_(kept[again, None])
            rows = fresh.index_add(0, again, correction)
        state["corrected"][index] = rows
        state["point"][index] = points
        state["sent"][index] = sent
        return rows

    def _beta(self, t: int) -> float:
        """Return beta at a node's row t, from 1."""
        return 1.0 if t == 1 or self.beta is None else self.beta


@dataclass(frozen=True)
class Mu2(Storm):
    """The worker's half of mu2-SGD (Levy 2023; Dahan & Levy 2024): STORM with beta = 1/t.

    The server's half is `kuiper.optim.anytime.Anytime`, at whose query points the gradients are taken.

    Args:
        beta: a fixed weight of the fresh gradient instead; None for the schedule.
        variant: of the schedule, 'repo' or 'paper', see `averaging_weight`.
        floor: least beta of the schedule; None for that of the variant, 0.01 or 0.
    """

    beta: float | None = None
    variant: str = "repo"
    floor: float | None = None

    def _beta(self, t: int) -> float:
        scheduled = t > 1 and self.beta is None
        return averaging_weight(1 / t, self.variant, self.floor) if scheduled else super()._beta(t)
