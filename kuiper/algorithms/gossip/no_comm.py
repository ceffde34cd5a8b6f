"""The baseline without communication."""

import torch

from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.optim import State
from kuiper.topology import Mixing


class NoComm(GossipMethod):
    """x_i <- x_i - eta g_i: nodes that never exchange, against which the others are compared."""

    sends = ()

    def mixing(self, step: int) -> Mixing:
        return Mixing.none()

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        return block.trained(x), state
