"""Gradient tracking, for non-IID data."""

import torch

from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.optim import State
from kuiper.topology import Exchange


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
