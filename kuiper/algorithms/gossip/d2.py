"""D2 and exact diffusion, which remove the bias of D-PSGD on non-IID data."""

import torch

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
