"""DeepSqueeze: compressed gossip with error feedback."""

import torch

from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.gossip.contraction import Compressed
from kuiper.optim import State
from kuiper.topology import Exchange


class DeepSqueeze(Compressed):
    """DeepSqueeze (Tang et al. 2019): nodes send compressed models, with what the last lost added to each.

    v_i = x_i + e_i, e_i <- v_i - C(v_i), x_i <- x_i + gamma sum over j of W_ij (C(v_j) - C(v_i)), with x_i after the
    local step. What C loses is a part of the whole model, not of a change.
    """

    caution = 10.0

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        return {"error": torch.zeros_like(thetas)}

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        x, error = block.descended(x), state["error"]
        if self.exchanges(block.step):
            wanted = x + error
            sent = (await block.send(wanted))()
            error = wanted - self.scale * sent
            x = x + self.gamma * self.scale * await block.pull(sent)
        return x, {"error": error}
