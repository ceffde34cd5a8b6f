"""Decentralized SGD: local steps, and a weighted mean of models."""

from dataclasses import replace
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.gossip.own_mixing import OwnMixing
from kuiper.algorithms.parts import JobParts
from kuiper.boundary.messages import MAX_BYTES, check
from kuiper.link import Channel, Link
from kuiper.optim import State
from kuiper.topology import Mixing


class CombineThenAdapt(GossipMethod):
    """x_i <- sum over j of W_ij x_j - eta g_i: models travel while gradients are computed.

    With rounds of local training, a node trains first, and mixes the results.
    """

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        if not self.exchanges(block.step):
            return block.trained(x), state
        if self.rounds is not None:
            return await block.mixed(block.trained(x)), state
        await block.send(x)
        return await block.add_pull(block.trained(x), x), state


class DPSGD(CombineThenAdapt):
    """D-PSGD (Lian et al. 2017, algorithm 1).

    Args:
        order: `combine_then_adapt`, as in the paper, or `adapt_then_combine`: x_i <- sum of W_ij (x_j - eta g_j).
    """

    _mixing: OwnMixing | None = None

    def __init__(self, job: JobParts, *, order: str = "combine_then_adapt", **gossip: Any) -> None:
        super().__init__(job, **gossip)
        self.order = order
        code = job.peer_code
        self._mixing = OwnMixing(job, code, self.period) if code is not None and code.function is not None else None

    def _channel(self, name: str, number: int) -> Channel:
        channel = super()._channel(name, number)
        has_uploads = self._mixing is not None and self._mixing.has_uploads and name in self.sends
        return replace(channel, attached=MAX_BYTES, check_attached=check) if has_uploads else channel

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (*super().channels, *([self._mixing.sizes] if self._mixing and self._mixing.shares_sizes else []))

    def introduce(self) -> None:
        super().introduce()
        if self._mixing is not None:
            self._mixing.note_attack()

    async def work(self, link: Link) -> None:
        if (mixing := self._mixing) is not None and mixing.shares_sizes:
            link.expect(mixing.sizes, lambda step: mixing.everyone if self.exchanges(step) else Mixing.none().exchange)
        await super().work(link)

    def _late_numbers(self, nodes: np.ndarray) -> dict[str, np.ndarray]:
        found = [self._mixing.numbers.pop(node, {}) for node in nodes.tolist()] if self._mixing else []
        return {name: np.array([each.get(name, np.nan) for each in found]) for name in sorted(set().union(*found))}

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        if self._mixing is not None:
            return await self._mixing.step(block, x, self.exchanges(block.step)), state
        if self.order == "combine_then_adapt":
            return await super().step(block, x, state)
        return await block.mixed(block.trained(x)), state
