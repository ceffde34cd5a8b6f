"""Stochastic gradient push (Assran et al. 2019): averages on graphs whose edges have one direction.

A node divides its row x and a weight w, at first 1, among its receivers and itself. Mass moves and is never lost, so
x / w comes to the mean of all nodes although those with many senders get more. What a node would send to one that is
lost it keeps, and what misses a deadline it takes back.
"""

from dataclasses import replace

import numpy as np
import torch

from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.link import Link, Received
from kuiper.optim import State
from kuiper.topology import Exchange, Mixing


class SGP(GossipMethod):
    """x <- P (x - eta g(z)), w <- P w, z = x / w (algorithm 1)."""

    columns = ("weight",)

    def mixing(self, step: int) -> Mixing:
        if not self.exchanges(step):
            return Mixing.none()
        return self.among_active(step, self.topology.shares(step // self.period))

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        return {"numerator": thetas, "weight": thetas.new_ones(len(thetas), dtype=torch.float64)}

    async def step(self, block: Block, z: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        x, w = block.moved(state["numerator"], block.gradients(z)), state["weight"]
        if self.exchanges(block.step):
            await block.send(x, columns={"weight": w.cpu().numpy()})
            x, w = await self.settled(block, *self.kept(block, x, w), block.step, sent=(x, w))
        return x / w[:, None].to(x.dtype), {"numerator": x, "weight": w}

    def kept(self, block: Block, x: torch.Tensor, w: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the parts of x (k, d) and w (k,) that nodes keep; those for receivers that are lost are among them."""
        there = block.mixing.where(~block.link.lost(block.mixing.exchange.receivers))
        share = torch.from_numpy(there.kept_by_senders(block.nodes)).to(x.device)
        kept = x.clone()
        kept[:, self.mixed] *= share[:, None].to(x.dtype)
        return kept, w * share

    async def settled(
        self, block: Block, x: torch.Tensor, w: torch.Tensor, step: int, sent: tuple[torch.Tensor, torch.Tensor]
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Add to x (k, d) and w (k,) what comes in an exchange, and the parts of what was sent that do not count."""
        received = await block.gather(step=step)
        if received.in_time is not None and not received.in_time.all():
            mixing = self.mixing(step)
            counts = on_cycles(mixing.exchange, received.in_time, len(self.job.nodes))
            back = mixing.where(~counts & ~block.link.lost(mixing.exchange.receivers))  # `kept` has the others
            share = torch.from_numpy(1 - back.kept_by_senders(block.nodes)).to(w)
            x[:, self.mixed] += sent[0][:, self.mixed] * share[:, None].to(x.dtype)
            w, received = w + sent[1] * share, replace(received, exchange=mixing.exchange.where(counts))
        return self.summed(block, x, w, received, step)

    def summed(
        self, block: Block, x: torch.Tensor, w: torch.Tensor, received: Received, step: int
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Add the parts that have come in an exchange to x (k, d) and w (k,)."""
        mixing, w = self.mixing(step), w.clone()
        weight_of = dict(zip(received.gathered.nodes.tolist(), received.gathered.columns["weight"], strict=True))
        for indices, senders, rows in received.edge_batches(block.nodes):
            shares = torch.from_numpy(mixing.of(block.nodes[indices.cpu().numpy()], senders)).to(w)
            x[:, self.mixed].index_add_(0, indices, rows * shares[:, None].to(rows.dtype))
            weights = np.array([weight_of[sender] for sender in senders.tolist()])
            w.index_add_(0, indices, torch.from_numpy(weights).to(w) * shares)
        return x, w


class OSGP(SGP):
    """SGP whose messages travel during the next step: no node waits for those of its own (algorithm 2, tau = 1)."""

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        ones = thetas.new_ones(len(thetas), dtype=torch.float64)
        return super().init(thetas, edges) | {"sent numerator": thetas, "sent weight": ones, "sent at": 0 * ones}

    def begin(self, role: str, link: Link, fresh: State) -> State:
        if "sent at" in fresh:  # a link may keep the times of more nodes than its own
            fresh = fresh | {"sent at": torch.zeros(len(link.times()), dtype=torch.float64)}
        return super().begin(role, link, fresh)

    async def start(self, block: Block, state: State) -> None:
        """Send again, at its time, what was on its way when the checkpoint was written."""
        last = self.job.checkpoints.step // self.period * self.period
        if last:
            now = block.link.times()
            block.link.set_times(state["sent at"].cpu().numpy())
            await block.send(state["sent numerator"], step=last, columns={"weight": state["sent weight"].cpu().numpy()})
            block.link.set_times(now)
            block.link.traffic.take()  # these bytes were counted before

    async def step(self, block: Block, z: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        x, w = block.moved(state["numerator"], block.gradients(z)), state["weight"]
        sent = {name: state[name] for name in ("sent numerator", "sent weight", "sent at")}
        if self.exchanges(block.step):
            sent = {"sent numerator": x, "sent weight": w, "sent at": torch.from_numpy(block.link.times())}
            await block.send(x, columns={"weight": w.cpu().numpy()})
            x, w = self.kept(block, x, w)
            before = block.step - self.period
            if before:
                x, w = await self.settled(block, x, w, before, sent=(state["sent numerator"], state["sent weight"]))
        return x / w[:, None].to(x.dtype), {"numerator": x, "weight": w, **sent}


def on_cycles(edges: Exchange, in_time: np.ndarray, nodes: int) -> np.ndarray:
    """Mask (e,) of the edges that lie on a cycle of edges that are in time (e,).

    Along any other edge mass would leave and not come back. A slow node would collect all of it, and the steps
    eta g / w of the others would grow without bound.
    """
    from scipy.sparse import csgraph, csr_array

    came = edges.where(in_time)
    graph = csr_array((np.ones(len(came.senders)), (came.senders, came.receivers)), shape=(nodes, nodes))
    part = csgraph.connected_components(graph, connection="strong")[1]
    return in_time & (part[edges.senders] == part[edges.receivers])
