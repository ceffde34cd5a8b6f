"""CHOCO-SGD: gossip with compressed model differences."""

from typing import Any

import torch

from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.gossip.contraction import Compressed
from kuiper.algorithms.parts import JobParts
from kuiper.optim import State
from kuiper.topology import Exchange


class Choco(Compressed):
    """CHOCO-SGD (Koloskova et al. 2020, algorithm 2): nodes send the compressed change of their models.

    q_i = C(x_i - x^_i), x^_i <- x^_i + q_i, x_i <- x_i + gamma sum over j of W_ij (x^_j - x^_i), with x_i after the
    local step. A node keeps the sum, not the estimate x^_j of each neighbour: both change by what is sent.

    Where nothing is lost x^_i is x_i, which is then sent itself, so that no rounding of changes adds up: with gamma 1
    that is `DPSGD` with `adapt_then_combine`, bit for bit.
    """

    remembers = True

    def __init__(self, job: JobParts, **gossip: Any) -> None:
        super().__init__(job, **gossip)
        self.exact = job.compressor is None and job.row_dtype == torch.float32

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        return {"estimate": thetas, "disagreement": torch.zeros_like(thetas)}

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        x, estimate, disagreement = block.descended(x), state["estimate"], state["disagreement"]
        if self.exchanges(block.step):
            if self.exact:
                estimate, disagreement = x, await block.pull(x)
            else:
                sent = (await block.send(x - estimate))()
                estimate = estimate + self.scale * sent
                disagreement = disagreement + self.scale * await block.pull(sent)
            x = x + self.gamma * disagreement
        return x, {"estimate": estimate, "disagreement": disagreement}
