"""Methods that reach the optimum of all nodes although their data differ, where D-PSGD stays a distance away."""

from __future__ import annotations

from typing import Any

import torch

from kuiper.algorithms.base import JobParts
from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.optim import State
from kuiper.topology import Exchange, Mixing


class D2(GossipMethod):
    """psi = x - eta g, x <- W (psi + x_before - psi_before) (Tang et al. 2018).

    With local steps between exchanges, psi is the model after them, and x_before that of the last exchange.
    """

    remembers = True
    as_sent = True  # an error of the mean would be added again in every later step

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        return {"adapted": thetas, "mixed": thetas}

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        adapted = block.descended(x)
        if not self.exchanges(block.step):
            return adapted, state
        x = await block.mixed(adapted + state["mixed"] - state["adapted"])
        return x, {"adapted": adapted, "mixed": x}


class ExactDiffusion(D2):
    """D2 with (I + W) / 2 in place of W, which converges on every graph (Yuan et al. 2019)."""

    def mixing(self, step: int) -> Mixing:
        mixing = super().mixing(step)
        return Mixing(mixing.exchange, mixing.weights / 2)


class GradientTracking(GossipMethod):
    """q <- W q + g - g_before, x <- W x - eta q: nodes follow the mean gradient (Di Lorenzo & Scutari 2016).

    Twice the bytes of D-PSGD.
    """

    sends = ("parameters", "tracker")
    remembers = True
    as_sent = True  # an error of the mean of q would stay for ever

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        return {"tracker": torch.zeros_like(thetas), "gradient": torch.zeros_like(thetas)}

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        q, before = state["tracker"], state["gradient"]
        if self.exchanges(block.step):
            await block.send(x)
            await block.send(q, "tracker")
        gradient = block.gradients(x)
        if self.exchanges(block.step):
            q = await block.mixed(q, "tracker")
        q = q + gradient - before
        moved = block.moved(x, q)
        if self.exchanges(block.step):
            moved += await block.pull(x)
        return moved, {"tracker": q, "gradient": gradient}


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
        if block.lr:
            m = self.beta * m + (1 - self.beta) / block.lr * (x - after)
        return after, {"quasi-global momentum": m}
