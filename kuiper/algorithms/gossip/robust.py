"""Byzantine-robust gossip: each node applies the rule to its own row and those of its neighbours."""

from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
import torch

from kuiper import registry
from kuiper._base.memory.buffers import empty_like
from kuiper.aggregation import kernels
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.base import Gather
from kuiper.algorithms.checkpointing import RULE, Stateful
from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.model_rule import check_model_rule
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.rejection import rejection
from kuiper.boundary.calling import is_users
from kuiper.link import Gathered, Received
from kuiper.optim import State


class RobustGossip(GossipMethod):
    """x_i <- rule(x_i, x_j of all neighbours j), after a local step; f are the Byzantine rows of one neighbourhood.

    A rule that trusts a row trusts the node's own. Where so few rows have come that the rule is not defined for f,
    the node keeps its own.
    """

    def __init__(self, job: JobParts, **gossip: Any) -> None:
        super().__init__(job, **gossip)
        assert job.rule is not None
        rule = job.rule.rules[0] if isinstance(job.rule, SplitRule) and job.local_statistics else job.rule
        self.rule_of = {node: rule.copy() for node in job.nodes.tolist()}

    def stateful_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        return {f"{RULE}{node} ": self.rule_of[node] for node in nodes.tolist()} if role == "work" else {}

    def typical_gathers(self, nodes: np.ndarray) -> Iterator[Gather]:
        channel = next(iter(self.exchanged.values()))
        for degree in set(np.bincount(self.topology.exchange(1).to(nodes).receivers).tolist()) - {0}:
            yield Gather(channel, 1 + degree, self.rule_of[0], self.job.f)

    def warm_up(self) -> None:
        job, remedy = self.job, "write `aggregator: median`, or choose an algorithm with a server"
        if self.period <= job.steps and (
            count := max((one.count for one in self.typical_gathers(job.nodes)), default=0)
        ):
            refuses = type(self) is RobustGossip
            check_model_rule(job, self.rule_of[0], count, job.f, remedy=remedy, refuses=refuses, in_gossip=True)

    def load_kernels(self, nodes: np.ndarray) -> None:
        super().load_kernels(nodes)
        rule = self.rule_of[0]
        if len(nodes) > 1 and self.job.theta.is_cpu and isinstance(rule, Rule) and rule.takes_groups:
            kernels.combine_each(torch.zeros(1, 1, 16), np.ones((1, 1)))
            kernels.squared_norms_each(torch.zeros(1, 1, 16), np.zeros(1, np.int64))

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        x = block.trained(x)
        if not self.exchanges(block.step):
            return x, state
        await block.send(x)
        received, after = await block.gather(), empty_like(x).copy_(x)
        with self.job.recorder.phase("aggregate"):
            for index in self.left_by_groups(block, x[:, self.mixed], received, after).tolist():
                node = int(block.nodes[index])
                after[index, self.mixed] = self.aggregated(block, node, x[index, self.mixed], received.of(node))
        return after, state

    def left_by_groups(self, block: Block, x: torch.Tensor, received: Received, after: torch.Tensor) -> np.ndarray:
        """Write the results of nodes with equally many neighbours to `after`, many at once; return the others' indices.

        Each result has the bits that the rule gives for the node alone.
        """
        rule, left = self.rule_of[int(block.nodes[0])], np.ones(len(block.nodes), bool)
        if isinstance(rule, SplitRule) or not rule.takes_groups or received.tamper is not None:
            return np.flatnonzero(left)
        if len(self.job.byzantine) and rule._takes_weights:  # a call on groups does not return its weights
            return np.flatnonzero(left)
        for indices, senders in received.neighbourhoods(block.nodes):
            if len(indices) == 1:
                continue
            nodes, (b, m) = block.nodes[indices], senders.shape
            if registry.refusal(rule.pre_confs, rule.conf, 1 + m, self.job.f)[0]:
                left[indices] = False
                continue
            own = (senders < nodes[:, None]).sum(1)
            columns = np.arange(m) + (np.arange(m) >= own[:, None])  # of the neighbours: the node itself is among them
            weights, rows = np.zeros((b, m + 1)), x.new_empty(b, m + 1, x.shape[1])
            np.put_along_axis(weights, columns, block.mixing.of(nodes[:, None], senders), 1)
            np.put_along_axis(weights, own[:, None], 1 - weights.sum(1, keepdims=True), 1)
            every = np.arange(b)
            rows[every, own] = x[indices]
            rows[every[:, None], columns] = received.gathered.rows[np.searchsorted(received.gathered.nodes, senders)]
            result = rule.on_groups(rows, self.job.f, block.step, own, weights)
            if result is not None:
                after[indices, self.mixed] = result
                left[indices] = False
        return np.flatnonzero(left)

    def aggregated(self, block: Block, node: int, own: torch.Tensor, got: Gathered) -> torch.Tensor:
        """Return the rule's result (d,) for a node's own row and the rows that it has got."""
        rule = self.rule_of[node]
        first = rule if isinstance(rule, Rule) else rule.rules[0]
        # The user's functions recognize the node's own model by its position. Built-in ones break ties by node id.
        own_first = any(map(is_users, registry.parts(first.pre_confs, first.conf)))
        place = 0 if own_first else int(np.searchsorted(got.nodes, node))
        if registry.refusal(first.pre_confs, first.conf, 1 + len(got.nodes), self.job.f)[0]:
            return own
        rows = torch.cat([got.rows[:place], own[None], got.rows[place:]])
        weights = block.mixing.of(np.full(len(got.nodes), node), got.nodes)
        weights = np.insert(weights, place, 1 - weights.sum())
        senders: dict[str, Any] = {"nodes": np.insert(got.nodes, place, node)} if "nodes" in first.takes else {}
        result = rule(rows, self.job.f, block.step, own=place, weights=weights, **senders)
        self._rejections[node] = dict(first.radii)
        if len(self.job.byzantine):
            honest = self.honest(np.insert(got.nodes, place, node))
            self._rejections[node] |= rejection(first, honest, place, weights if first._takes_weights else None)
        return result
