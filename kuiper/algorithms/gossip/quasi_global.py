"""Quasi-global momentum, for non-IID data."""

from typing import Any

import torch

from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.parts import JobParts
from kuiper.optim import State
from kuiper.optim.base import SMALLEST_LR
from kuiper.topology import Exchange


class QuasiGlobal(GossipMethod):
    """Quasi-global momentum: m <- beta m + (1 - beta) (x_before - x) / eta (Lin et al. 2021, QG-DSGDm).

    The momentum of a node follows the way that its mixed model takes, not its own gradients.

    Args:
        beta: decay of the momentum.
    """

    def __init__(self, job: JobParts, *, beta: float = 0.9, **gossip: Any) -> None:
        super().__init__(job, **gossip)
        self.beta = beta

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        return {"quasi-global momentum": torch.zeros_like(thetas)}

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        m, parameters = state["quasi-global momentum"], slice(self.job.learner.parameters)
        direction = block.gradients(x)
        direction[:, parameters] += self.beta * m[:, parameters]  # BatchNorm's statistics have no momentum
        after = block.moved(x, direction)
        if self.exchanges(block.step):
            after = await block.mixed(after)
        if block.lr >= SMALLEST_LR:
            m = self.beta * m + (1 - self.beta) / block.lr * (x - after)
        return after, {"quasi-global momentum": m}
