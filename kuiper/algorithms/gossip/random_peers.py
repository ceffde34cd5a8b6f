"""Gossip with one random neighbour: elastic gossip, and its baseline gossiping SGD."""

from typing import Any

import numpy as np
import torch

from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.gossip.d_psgd import CombineThenAdapt
from kuiper.algorithms.parts import JobParts
from kuiper.optim import State
from kuiper.topology import Exchange, Mixing
from kuiper.topology.mixing import metropolis, uniform
from kuiper.topology.random_peers import nearness, random_peers


class RandomPeers(CombineThenAdapt):
    """Each node that takes part in a step draws one of its neighbours (arXiv 1812.02407).

    Args:
        distance_penalty: neighbours are drawn in proportion to 1 / (distance + 1e-5) to this power, with nodes at
            random points of a square; 0 for equal chances.
    """

    def __init__(self, job: JobParts, *, distance_penalty: float = 0.0, **gossip: Any) -> None:
        super().__init__(job, **gossip)
        self._chances = None
        if distance_penalty and len(job.nodes) > 1:
            self._chances = nearness(job.seed, self.topology.exchange(1), len(job.nodes), distance_penalty)

    def picks(self, step: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the nodes that take part in a step, and the neighbour that each draws."""
        anyone = self.topology.is_complete and self._chances is None
        among = None if anyone else self.topology.exchange(max(1, step // self.period))
        job = self.job
        return random_peers(job.seed, step, job.nodes, self.probability, self.period, among, self._chances)


class ElasticGossip(RandomPeers):
    """x_i <- x_i - eta g_i - alpha sum over k in K_i of (x_i - x_k).

    K_i are the chosen peer and all peers that chose i; a mutual choice counts once. Mixing is
    I - alpha L with L the Laplacian of the step's exchange graph: it keeps the mean, and
    contracts while alpha lambda_max(L) < 2.

    A node whose pulls add up to 1 or more overshoots. Its running statistics must not, or a variance could become
    negative: they become the plain mean of its own and those of its peers.

    Args:
        scaled: divide alpha by (1 + max(d_i, d_k)) / 2, d the peers of a node in this step. That always contracts, and
            is alpha itself where both have no other.
    """

    def __init__(self, job: JobParts, *, alpha: float = 0.5, scaled: bool = False, **gossip: Any) -> None:
        super().__init__(job, **gossip)
        self.alpha = alpha
        self.scaled = scaled

    def mixing(self, step: int) -> Mixing:
        exchange = Exchange.between_pairs(*self.picks(step))
        if self.scaled:
            return Mixing(exchange, 2 * self.alpha * metropolis(exchange, len(self.job.nodes)))
        return Mixing(exchange, np.full(len(exchange.senders), self.alpha))

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        if not self.job.learner.has_statistics or self.job.local_statistics or not self.exchanges(block.step):
            return await super().step(block, x, state)
        if self.rounds is None:
            await block.send(x)
        trained = block.trained(x)
        sent = x if self.rounds is None else trained
        pull = await block.pull(sent)
        after = trained + pull

        weight = 1 - block.mixing.kept_by_receivers(block.nodes)
        if len(overshooting := np.flatnonzero(weight >= 1)):
            peers = np.bincount(block.mixing.exchange.receivers)[block.nodes[overshooting]]
            count, total = (torch.from_numpy(each).to(x)[:, None] for each in (peers, weight[overshooting]))
            where = torch.from_numpy(overshooting).to(x.device), self.job.learner.statistics
            mean_of_peers = sent[where] + pull[where] / total
            after[where] = (trained[where] + count * mean_of_peers) / (count + 1)
        return after, state


class GossipingSGD(RandomPeers):
    """Gossiping SGD (Jin et al. 2016).

    Args:
        direction: `pull`: x_i <- x_i - eta g_i - (x_i - x_k) / 2 for the chosen peer k; being chosen changes nothing.
            `push`: a node sends to the chosen peer, and each takes the mean of its own model and those it gets.
    """

    def __init__(self, job: JobParts, *, direction: str = "pull", **gossip: Any) -> None:
        super().__init__(job, **gossip)
        self.direction = direction

    def mixing(self, step: int) -> Mixing:
        pickers, picked = self.picks(step)
        if self.direction == "pull":
            exchange = Exchange.of(pickers, picked)
            return Mixing(exchange, np.full(len(exchange.senders), 0.5))
        exchange = Exchange.of(picked, pickers)
        return Mixing(exchange, uniform(exchange, len(self.job.nodes)))
