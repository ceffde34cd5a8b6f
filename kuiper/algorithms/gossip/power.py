"""PowerGossip (Vogels et al. 2020): neighbours learn the largest part of the difference of their models."""

import math
from functools import cached_property

import numpy as np
import torch

from kuiper import random
from kuiper._base.roles import WORKER
from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.gossip.relay import reversed_edges
from kuiper.link import EDGE, Channel
from kuiper.optim import State
from kuiper.topology import Exchange


class PowerGossip(GossipMethod):
    """x_i <- x_i - sum over j of W_ij p q', with p q' the rank-1 part of x_i - x_j, layer by layer (algorithm 1).

    On each edge and for each layer X, one step of power iteration: p = (X_i - X_j) q / |(X_i - X_j) q|, then
    q = (X_i - X_j)' p, which the next exchange begins from. Only products with p and q travel: of a layer of m rows and
    n columns m + n numbers, not m n. Vectors, such as biases, are matrices of one column, and exact.
    """

    sends = ("left", "right")
    layout = EDGE
    remembers = True

    @cached_property
    def layers(self) -> list[tuple[slice, int, int]]:
        """Of each layer its columns of a row, and the rows and columns of its matrix."""
        found, model = [], self.job.learner.model
        for offset, shape in (*model.slices.values(), (model.size - model.flags, torch.Size([model.flags]))):
            size = math.prod(shape)
            rows = shape[0] if len(shape) > 1 else size
            if offset < self.mixed.stop and size:
                found.append((slice(offset, offset + size), rows, size // rows))
        return found

    def _channel(self, name: str, number: int) -> Channel:
        if name not in self.sends:
            return super()._channel(name, number)
        width = sum(rows if name == "left" else columns for _, rows, columns in self.layers)
        return Channel(name, number, width, WORKER, WORKER, EDGE, dtype=self.job.row_dtype)

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        return {"right": self.fresh(edges, thetas)}

    def fresh(self, edges: Exchange, like: torch.Tensor) -> torch.Tensor:
        """Draw q of each edge (e, c); both ends draw the same."""
        low, high = np.minimum(edges.senders, edges.receivers), np.maximum(edges.senders, edges.receivers)
        pair = low * len(self.job.nodes) + high
        width = self.exchanged["right"].width
        return torch.from_numpy(random.normals(self.job.seed, "power gossip", pair[:, None], np.arange(width))).to(like)

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        x, q = block.descended(x), state["right"]
        if not self.exchanges(block.step):
            return x, state
        edges = block.mixing.exchange.to(block.nodes)
        own = torch.from_numpy(np.searchsorted(block.nodes, edges.receivers)).to(x.device)
        sign = torch.from_numpy(np.where(edges.receivers < edges.senders, 1.0, -1.0)).to(x)[:, None]
        models = x[own]
        p = self.normalised(await self.difference(block, "left", self.times(models, q, transposed=False), sign), 1)
        q = await self.difference(block, "right", self.times(models, p, transposed=True), sign)
        weights = torch.from_numpy(block.mixing.of(edges.receivers, edges.senders)).to(x)[:, None]
        change = x.new_zeros(len(x), self.mixed.stop).index_add_(0, own, self.products(p, q) * sign * weights)
        x[:, self.mixed] -= change
        return x, {"right": torch.where(self.flat(q), self.fresh(edges, x), self.normalised(q, 2))}

    async def difference(self, block: Block, name: str, mine: torch.Tensor, sign: torch.Tensor) -> torch.Tensor:
        """Send the products (e, w) of the own models to the other ends, and return what they differ by, (e, w)."""
        back = reversed_edges(block.mixing.exchange, block.nodes)[1]
        await block.send(mine[back.to(mine.device)], name)
        received = await block.gather(name)
        got = [received.of(node).rows for node in np.unique(received.exchange.to(block.nodes).receivers).tolist()]
        rounded = mine.to(self.job.row_dtype).to(mine.dtype)  # as the other end has it
        return (rounded - torch.cat(got)) * sign if got else mine

    def times(self, models: torch.Tensor, vectors: torch.Tensor, transposed: bool) -> torch.Tensor:
        """Multiply each layer of models (e, d) by its part of the vectors: X q, or X' p."""
        products, begin = [], 0
        for columns, m, n in self.layers:
            matrix, width = models[:, columns].reshape(-1, m, n), m if transposed else n
            part = vectors[:, begin : begin + width, None]
            products.append(((matrix.mT if transposed else matrix) @ part)[..., 0])
            begin += width
        return torch.cat(products, 1)

    def products(self, p: torch.Tensor, q: torch.Tensor) -> torch.Tensor:
        """Return p q' of each layer, as rows (e, d)."""
        made, left, right = [], 0, 0
        for _, m, n in self.layers:
            made.append((p[:, left : left + m, None] * q[:, None, right : right + n]).flatten(1))
            left, right = left + m, right + n
        return torch.cat(made, 1)

    def norms(self, vectors: torch.Tensor, side: int) -> torch.Tensor:
        """Return the norm of the part of each layer, (e, w); side 1 for p, 2 for q."""
        widths = [layer[side] for layer in self.layers]
        parts = [part.norm(dim=1, keepdim=True).expand_as(part) for part in vectors.split(widths, 1)]
        return torch.cat(parts, 1)

    def normalised(self, vectors: torch.Tensor, side: int) -> torch.Tensor:
        """Return vectors (e, w) whose part of each layer has norm 1, or 0 where it is 0."""
        return vectors / self.norms(vectors, side).clamp_min(torch.finfo(vectors.dtype).tiny)

    def flat(self, q: torch.Tensor) -> torch.Tensor:
        """Mask (e, c) of the layers in which two models do not differ: power iteration would stay at zero."""
        return self.norms(q, 2) == 0
