"""A block of nodes in one step of a gossip method: its gradients, and what it exchanges with the neighbours."""

import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Protocol

import numpy as np
import torch

from kuiper._base.memory.buffers import aligned_like, empty_like
from kuiper._base.memory.pieces import is_large
from kuiper._base.node_sets import among
from kuiper.algorithms.gossip.costs import Costs
from kuiper.algorithms.gossip.differences import add_differences, can_add_differences
from kuiper.algorithms.gossip.work import PeerWork
from kuiper.algorithms.local_rounds import train_round
from kuiper.algorithms.non_finite import NonFinitePolicy
from kuiper.algorithms.parts import JobParts
from kuiper.errors import SpecError
from kuiper.learner.engines.training import LocalTraining
from kuiper.link import AsReceived, Channel, Gathered, Link, Received
from kuiper.optim import State
from kuiper.optim.in_place import PiecewiseStep, is_elementwise
from kuiper.topology import Exchange, Mixing

KEPT_STEPS = 3
"""Steps whose rows are kept for a peer that does not read, where peers do not wait for each other."""
_WORTH_COMPILING = 1 << 26
"""Values that a simulation mixes in all, from which the compiled kernel pays for the import of Numba."""


class Method(Protocol):
    """The part of a `GossipMethod` that a block knows."""

    job: JobParts
    policy: NonFinitePolicy
    remembers: bool
    as_sent: bool
    rounds: tuple[np.ndarray, np.ndarray] | None

    @property
    def exchanged(self) -> Mapping[str, Channel]: ...
    def mixing(self, step: int) -> Mixing: ...
    def edges(self, step: int) -> Exchange: ...
    def lr_scale(self, step: int) -> float: ...


def mixes_in_one_pass(job: JobParts, count: int, width: int) -> bool:
    """Return True if it pays to mix `count` models with a compiled kernel."""
    return is_large(width) or (job.in_process and count * width * job.steps >= _WORTH_COMPILING)


class Block:
    """The nodes that one process hosts, k of them, in one step.

    Args:
        state: of the local optimiser.

    Attributes:
        nodes: (k,) ids.
        step: the step that is taken.
        mixing: the edges of this step, and their weights W.
        losses: (k,) of the last gradients; NaN before the first.
        optimizer_state: of the local optimiser.
        models: (k, d) after the last step.
        costs: of each node in this step.
        work: charges local training to the virtual clock.
    """

    def __init__(self, method: Method, link: Link, state: State) -> None:
        self.link = link
        self.nodes = link.nodes
        self.optimizer_state = state
        self.losses = np.full(len(link.nodes), math.nan)
        self.costs = Costs(link, method.job.recorder)
        self.work = PeerWork(method.job, link, self.costs)
        self._method = method
        self._job = method.job
        self._usable = np.ones(len(link.nodes), bool)
        self._sent: dict[str, AsReceived] = {}
        self._gathered: set[tuple[str, int]] = set()
        self.models = self._job.theta[:0]
        self.step = 0
        self.mixing = Mixing.none()

    def begin(self, step: int) -> None:
        """Begin a step."""
        self.step = step
        self.mixing = self._method.mixing(step)
        self._sent.clear()
        self._gathered.clear()
        self.costs.begin()
        self._job.learner.model.step.tally.take()

    def _stepping(self, nodes: np.ndarray) -> float:
        """Count an optimizer step of some nodes, and return the factor of its learning rate."""
        lr_scale = self._method.lr_scale(self.step)
        self._job.learner.model.step.tally.count(nodes, 0, 1, self._job.optimizer, lr_scale)
        return lr_scale

    def end(self) -> None:
        """End a step, and free the rows that were sent in it."""
        self._sent.clear()

    @property
    def lr(self) -> float:
        """The learning rate of this step."""
        return self._job.optimizer.lr * self._method.lr_scale(self.step)

    # -- local steps ------------------------------------------------------------------------

    def gradients(self, x: torch.Tensor) -> torch.Tensor:
        """Return the gradient (k, d) of each node at its row of x (k, d), on its batch of this step."""
        with self.costs.phase("compute"):
            rows, self.losses = self._job.learner.gradients(x, self.nodes, batch=self.step)
            self.link.charge(self._job.learner.batch_size)
            self._usable = self._method.policy.passed(self.step, self.nodes, rows, self.losses)
        return rows

    def moved(self, x: torch.Tensor, directions: torch.Tensor) -> torch.Tensor:
        """Return x - eta times the directions (k, d), by the local optimiser with its momentum.

        Nodes whose last gradient was not finite stay.
        """
        with self.costs.phase("compute"):
            before = self.optimizer_state
            moved, after = self._job.optimizer.step(x, directions, before, self._stepping(self.nodes))
            if not self._usable.all():
                stay = torch.from_numpy(np.flatnonzero(~self._usable)).to(x.device)
                for new, old in ((moved, x), *((after[name], before[name]) for name in after)):
                    new[stay] = old[stay]
            self.optimizer_state = after
        return moved

    def moved_some(
        self, x: torch.Tensor, directions: torch.Tensor, nodes: np.ndarray, usable: torch.Tensor
    ) -> torch.Tensor:
        """Return x (k, d) after some nodes have moved along their direction (k, d), if that is usable (k,)."""
        index = torch.from_numpy(np.searchsorted(self.nodes, nodes)).to(x.device)
        index = index[usable[index]]
        if not len(index):
            return x
        with self.costs.phase("compute"):
            state = {name: each[index] for name, each in self.optimizer_state.items()}
            moved, after = self._job.optimizer.step(x[index], directions[index], state, self._stepping(nodes))
            self.optimizer_state = {
                name: each.index_copy(0, index, after[name]) for name, each in self.optimizer_state.items()
            }
        return x.index_copy(0, index, moved)

    def descended(self, x: torch.Tensor) -> torch.Tensor:
        """Return the models (k, d) after one local step from x (k, d), or after one round of such steps."""
        job = self._job
        if self._method.rounds is not None:
            return self._after_round(x, *self._method.rounds)
        if not job.learner.model.step.facts.gives_update:
            return self.moved(x, self.gradients(x))
        with self.costs.phase("compute"):
            lr_scale = self._method.lr_scale(self.step)
            changes, columns = job.learner.updates(x, self.nodes, self.step, 1, job.optimizer, lr_scale)
            self.work.charge(self.step, job.learner.batch_size)
            self.losses = columns["loss"]
            self._usable = self._method.policy.passed(self.step, self.nodes, changes, self.losses)
            changes[torch.from_numpy(~self._usable).to(x.device)] = 0
        return changes.add_(x)

    def _after_round(self, x: torch.Tensor, steps_of: np.ndarray, repeated: np.ndarray) -> torch.Tensor:
        """Train each node for its steps (n,). One that ends with NaN or Inf under `on_nan: drop` stays as it was."""
        job, before = self._job, self.optimizer_state
        with self.costs.phase("compute"):
            state = {name: each.clone() for name, each in before.items()}
            training = LocalTraining(job.optimizer, self._method.lr_scale(self.step))
            changes, columns = train_round(job.learner, x, self.nodes, self.step, steps_of[self.nodes], training, state)
            self.work.charge(self.step, (steps_of - repeated) * job.learner.batch_size)
            self.losses, self.optimizer_state = columns["loss"], state
            self._usable = self._method.policy.passed(self.step, self.nodes, changes, self.losses)
            for index in np.flatnonzero(~self._usable).tolist():
                changes[index] = 0
                for name, each in before.items():
                    state[name][index] = each[index]
        return changes.add_(x)

    def trained(self, x: torch.Tensor) -> torch.Tensor:
        """Return what `descended` does, in less memory: it may overwrite the tensors of `optimizer_state`.

        The result need not be contiguous.
        """
        job = self._job
        streams = is_large(x.shape[1]) and job.learner.model.streams and self._method.rounds is None
        if not (streams and is_elementwise(job.optimizer) and job.on_nan is None):
            return self.descended(x)
        moved, lr_scale = aligned_like(x), self._stepping(self.nodes)

        def step_of(index: int) -> PiecewiseStep:
            state = {name: each[index] for name, each in self.optimizer_state.items()}
            return PiecewiseStep(job.optimizer, x[index], state, lr_scale, moved[index])

        with self.costs.phase("compute"):
            self.losses = job.learner.stream(x, self.nodes, self.step, step_of)
            self.link.charge(job.learner.batch_size)
            self._usable = self._method.policy.passed(self.step, self.nodes, moved, self.losses)
        return moved

    # -- exchanges --------------------------------------------------------------------------

    async def send(
        self,
        rows: torch.Tensor,
        name: str = "parameters",
        step: int | None = None,
        columns: dict[str, np.ndarray] | None = None,
        attached: np.ndarray | None = None,
    ) -> AsReceived:
        """Send the row of each node to its neighbours, which travels while the node computes.

        Args:
            rows: (k, d), or one of each edge (e, d) where the method sends other rows to each neighbour.
            step: whose exchange it is; None for this step.
            attached: (n,) the bytes in the column ATTACHED of each peer, also of those in other processes.

        Returns:
            A function that returns the rows as the neighbours get them; columns that are not sent are as they were.
        """
        await self.work.settle(self.step)
        channel, step = self._method.exchanged[name], self.step if step is None else step
        keep = None if self._job.deadline is None else KEPT_STEPS
        edges = self._method.edges(step)
        if attached is not None:
            self.link.charge_attached(channel, edges, attached)
        with self.costs.sending(channel, step, edges, 0 if attached is None else attached[self.nodes]):
            sent = await self.link.send(
                channel, step, self.nodes, rows[:, : channel.width], along=edges, columns=columns, keep=keep
            )
        whole = channel.width == rows.shape[1]
        self._sent[name] = sent if whole else lambda: torch.cat([sent(), rows[:, channel.width :]], 1)
        return self._sent[name]

    def own(self, x: torch.Tensor, name: str = "parameters") -> torch.Tensor:
        """Return the rows (k, d) that nodes compare their neighbours' with, once they have sent x; see `as_sent`."""
        if not self._method.as_sent or self._method.exchanged[name].wire_dtype == torch.float32:
            return x
        lies = torch.from_numpy(among(self.nodes, self._job.byzantine)).to(x.device)
        return torch.where(lies[:, None], x, self._sent[name]())

    async def gather(
        self, name: str = "parameters", step: int | None = None, checked: Callable[[Gathered], Gathered] | None = None
    ) -> Received:
        """Wait for the rows of the neighbours, in this step's exchange or an earlier one.

        Args:
            checked: adds columns by which `on_nan` judges the rows.

        Raises:
            SpecError: these rows have been gathered already.
        """
        await self.work.settle(self.step)
        channel, step = self._method.exchanged[name], self.step if step is None else step
        if (name, step) in self._gathered:
            raise SpecError(
                f"it exchanges {name!r} twice in step {step}, and each name travels once per step",
                f'give the class `sends = ("{name}", "second")`, and call `block.pull(x, "second")`',
                key="algorithm",
            )
        self._gathered.add((name, step))
        minimum = 0 if not self._method.remembers else 1
        edges = self._method.edges(step)
        with self.costs.gathering(channel, step, edges):
            received = await self.link.gather(channel, step, edges, deadline=self._job.deadline, minimum=minimum)
        if checked is not None:
            received = replace(received, gathered=checked(received.gathered))
        return self._method.policy.received(self.step, received, self.nodes)

    async def pull(self, x: torch.Tensor, name: str = "parameters") -> torch.Tensor:
        """Send x (k, d), unless that is done, and return sum over j of W_ij (x_j - x_i) (k, d): W x - x.

        The weight of a neighbour whose row does not come stays with the node itself.
        """
        received = await self._exchange(x, name)
        with self._job.recorder.phase("aggregate"):
            return self.weighted_differences(self.own(x, name), received, self.mixing)

    async def mixed(self, x: torch.Tensor, name: str = "parameters") -> torch.Tensor:
        """Send x (k, d), unless that is done, and return W x (k, d)."""
        if not mixes_in_one_pass(self._job, *x.shape):
            return x + await self.pull(x, name)
        return await self.add_pull((empty_like(x) if x.is_contiguous() else aligned_like(x)).copy_(x), x, name)

    async def add_pull(self, moved: torch.Tensor, x: torch.Tensor, name: str = "parameters") -> torch.Tensor:
        """Add `pull(x)` to other rows (k, d) in place, and return them."""
        received = await self._exchange(x, name)
        with self._job.recorder.phase("aggregate"):
            own = self.own(x, name)
            if mixes_in_one_pass(self._job, *x.shape) and can_add_differences(moved, own, received):
                return add_differences(moved, own, received, self.nodes, self.mixing)
            return moved.add_(self.weighted_differences(own, received, self.mixing))

    async def _exchange(self, x: torch.Tensor, name: str) -> Received:
        if name not in self._sent:
            await self.send(x, name)
        return await self.gather(name)

    def weighted_differences(self, x: torch.Tensor, received: Received, mixing: Mixing) -> torch.Tensor:
        """Return sum over j of W_ij (x_j - x_i) (k, d) over the rows x_j that have come; 0 in columns that stay."""
        change = torch.zeros_like(x)
        mixed, own = change[:, : received.gathered.rows.shape[1]], x[:, : received.gathered.rows.shape[1]]
        for indices, senders, rows in received.edge_batches(self.nodes):
            rows -= own.index_select(0, indices)
            if mixing.common_weight is None:
                weights = mixing.of(self.nodes[indices.cpu().numpy()], senders)
                rows *= torch.from_numpy(weights).to(rows)[:, None]
            mixed.index_add_(0, indices, rows)
        return change if mixing.common_weight is None else change.mul_(mixing.common_weight)
