"""RelaySGD (Vogels et al. 2021): sums that travel along a tree, and reach every node."""

import numpy as np
import torch

from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.link import EDGE
from kuiper.optim import State
from kuiper.topology import Exchange


class RelaySGD(GossipMethod):
    """Each node passes on to a neighbour its own model and all that came from the others (algorithm 1).

    m_ij <- x_i + sum over k != j of m_ki, and x_i <- (x_i + sum over j of m_ji) / n, x_i after the local step. A model
    that is k edges away counts k steps later, and each with the same weight. Where not all have come yet, at the start,
    the mean is over those that have: the number of models in a sum travels with it.
    """

    layout = EDGE
    columns = ("models",)
    remembers = True

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        sums = thetas.new_zeros(len(edges.senders), self.mixed.stop)
        return {"sums": sums, "models": torch.zeros(len(sums), dtype=torch.float64, device=thetas.device)}

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        x = block.descended(x)
        if not self.exchanges(block.step):
            return x, state
        edges = block.mixing.exchange
        total, models = self.with_sums(block, x, state)
        senders, back = reversed_edges(edges, block.nodes)
        counts = (models[senders] - state["models"][back]).cpu().numpy()
        await block.send(total[senders] - state["sums"][back], columns={"models": counts})
        state = await self.arrived(block)
        total, models = self.with_sums(block, x, state)
        x[:, self.mixed] = total / models[:, None].to(x)
        return x, state

    def with_sums(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, torch.Tensor]:
        """Return x_i + sum over j of m_ji (k, d), and how many models that are (k,)."""
        receivers = np.searchsorted(block.nodes, block.mixing.exchange.to(block.nodes).receivers)
        to = torch.from_numpy(receivers).to(x.device)
        models = torch.ones(len(x), dtype=torch.float64, device=x.device)
        return x[:, self.mixed].index_add(0, to, state["sums"]), models.index_add(0, to, state["models"])

    async def arrived(self, block: Block) -> State:
        """Return the sums (e, d) that have come along the edges to the block, and their numbers of models (e,)."""
        received = await block.gather()
        got = [received.of(node) for node in np.unique(received.exchange.to(block.nodes).receivers).tolist()]
        if not got:
            return self.init(self.job.theta, received.exchange.to(block.nodes))
        models = np.concatenate([one.columns["models"] for one in got])
        sums = torch.cat([one.rows for one in got])
        return {"sums": sums, "models": torch.from_numpy(models).to(sums.device)}


def reversed_edges(edges: Exchange, nodes: np.ndarray) -> tuple[torch.Tensor, torch.Tensor]:
    """Return, for each edge that begins at a node of the block, the index of that node, and of the edge back.

    Args:
        edges: in both directions.
        nodes: (k,) of the block, ascending.
    """
    leaving, arriving = edges.where(np.isin(edges.senders, nodes)), edges.to(nodes)
    base = 1 + edges.receivers.max(initial=0)
    back = np.searchsorted(arriving.receivers * base + arriving.senders, leaving.senders * base + leaving.receivers)
    return torch.from_numpy(np.searchsorted(nodes, leaving.senders)), torch.from_numpy(back)
