"""AD-PSGD (Lian et al. 2018): nodes exchange when they are ready, and none waits for a slow one."""

from typing import Any

import numpy as np
import torch

from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.gossip.events import Events
from kuiper.devices.profiles import uniform
from kuiper.link import Link
from kuiper.link.clock import VirtualClock
from kuiper.link.transport.wire import frame_bytes
from kuiper.optim import State
from kuiper.topology import Exchange, Mixing


class ADPSGD(GossipMethod):
    """x_i, x_k <- (x_i + x_k) / 2 with a neighbour k that node i draws, then x_i <- x_i - eta g_i (algorithm 1).

    g_i is the gradient at the model that node i had when it began to compute; others may have changed x_i since. The
    order of events follows from the device profiles (`Events`); on the wall clock, which knows none, devices count as
    equal. It never follows the real speed of processes, so that a run can be repeated. A step is as many gradients as
    there are nodes: fast nodes have more of them.
    """

    events: Events
    as_sent = True

    async def serve(self, link: Link) -> None:
        self.events = self.events_of(link)
        await super().serve(link)

    async def work(self, link: Link) -> None:
        self.events = self.events_of(link)
        await super().work(link)

    def events_of(self, link: Link) -> Events:
        """Return the events of the job, from the profiles of the link's clock."""
        job, clock = self.job, link.clock
        profiles = clock.profiles if isinstance(clock, VirtualClock) else uniform(len(job.nodes), job.seed)
        size = frame_bytes(self.exchanged["parameters"], 1)
        return Events(profiles, self.topology, job.seed, job.learner.batch_size, size)

    def about(self, step: int) -> dict[str, Any]:
        staleness = self.events.of(step).staleness
        return {"staleness": float(staleness.mean()), "most_staleness": int(staleness.max())}

    def about_each(self, step: int, nodes: np.ndarray, spent: State) -> dict[str, Any]:
        staleness = self.events.of(step).node_staleness[nodes]
        return super().about_each(step, nodes, spent) | {"staleness": staleness.tolist()}

    def mixing(self, step: int) -> Mixing:
        return Mixing.none()  # a step has several ticks

    def edges(self, step: int) -> Exchange:
        return self.events.exchange(step)

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        k = len(thetas)
        usable = torch.ones(k, dtype=torch.bool, device=thetas.device)
        return {"gradient": torch.zeros_like(thetas), "losses": torch.zeros(k, dtype=torch.float64), "usable": usable}

    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        state = {name: each.clone() for name, each in state.items()}
        if block.step == 1:
            self.compute(block, x, block.nodes, np.ones_like(block.nodes), state)
        events, begun = self.events.of(block.step), block.link.clock.times_of(block.nodes)
        for number, tick in enumerate(events.ticks, events.first):
            if np.isin(tick.mixing.exchange.senders, block.nodes).any():
                await block.send(x, step=number)
                x = x + block.weighted_differences(block.own(x), await block.gather(step=number), tick.mixing)
            here = np.isin(tick.nodes, block.nodes)
            x = block.moved_some(x, state["gradient"], tick.nodes[here], state["usable"])
            self.compute(block, x, tick.nodes[here], tick.turns[here] + 1, state)
        if isinstance(block.link.clock, VirtualClock):
            block.link.clock.set_times(self.job.nodes, events.times)
            computed = events.computed[block.nodes]
            rest = np.maximum(events.times[block.nodes] - begun - computed, 0)
            block.costs.spent |= {"compute": computed, "wait": np.zeros_like(rest), "communicate": rest}
        block.losses = state["losses"].numpy()
        return x, state

    def compute(self, block: Block, x: torch.Tensor, nodes: np.ndarray, turns: np.ndarray, state: State) -> None:
        """Begin the next gradients of some nodes, at their rows of x (k, d): they count when they end."""
        job = self.job
        for turn in np.unique(turns).tolist():
            some = nodes[turns == turn]
            index = torch.from_numpy(np.searchsorted(block.nodes, some))
            with block.costs.phase("compute"):
                rows, losses = job.learner.gradients(x[index.to(x.device)], some, batch=turn)
                state["gradient"][index.to(x.device)] = rows
                state["losses"][index] = torch.from_numpy(np.asarray(losses, np.float64))
                usable = self.policy.passed(block.step, some, rows, losses)
                state["usable"][index.to(x.device)] = torch.from_numpy(usable).to(x.device)
