"""The base of gossip methods: the loop over steps, and the graph of each.

A method is one function, `step`: the models of a block of nodes before a step -> those after it.
"""

from abc import abstractmethod
from collections.abc import Iterator
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper._base.roles import WORKER
from kuiper.algorithms.base import Gather
from kuiper.algorithms.gossip.block import Block, mixes_in_one_pass
from kuiper.algorithms.gossip.costs import COSTS
from kuiper.algorithms.gossip.differences import load_kernel
from kuiper.algorithms.gossip.work import work_channels
from kuiper.algorithms.local_rounds import steps_per_round
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.peers import PeerAlgorithm
from kuiper.errors import JobFailed, QuorumLost
from kuiper.link import NODE, Channel, Link
from kuiper.optim import State
from kuiper.selection import Random
from kuiper.topology import Exchange, Mixing, Topology
from kuiper.topology.graphs import complete
from kuiper.topology.random_peers import taking_part

KEPT, MIXED, RESET = "kept", "mixed", "reset"
"""What becomes of the optimiser's state, such as momentum, when a node has exchanged."""


class GossipMethod(PeerAlgorithm):
    """Nodes on a graph that take local steps, and mix what they send each other.

    With `on_nan: drop` a node without a finite gradient takes no local step, and rows that are not finite are mixed
    into no other.

    Args:
        topology: the graph, with the weights W of its edges; None for that of all edges.
        period: nodes exchange only in steps that are multiples of it; in between they take local steps.
        probability: with which a node takes part in an exchange. Edges between two that do keep their weight.
        momentum: KEPT, MIXED as the models are, for twice the bytes, or RESET to zero after an exchange.
        evaluated_peers: honest nodes that are evaluated, drawn once by seed; None for all of them. Each costs
            a pass over the test set; their mean, worst and average model are recorded.
        local_steps, local_epochs: make each step a round of local training, as for federated clients.

    Attributes:
        rounds: the result of `steps_per_round` with either of these; else None.
        sends: names of the rows that a node sends in an exchange.
        columns: names of float64 values beside these rows.
        layout: of these rows; `EDGE` where they differ from receiver to receiver.
        remembers: True if nodes keep what they got from their neighbours before. Then the loss of a node ends the job,
            which can be resumed; else its neighbours go on without it.
        as_sent: True if a node compares its neighbours' rows with its own as they get it, rounded or compressed. Then
            an exchange keeps the mean of all, whatever the rows lose on their way.
    """

    sends: tuple[str, ...] = ("parameters",)
    columns: tuple[str, ...] = ()
    layout = NODE
    remembers = False
    as_sent = False
    costs = COSTS
    keeps_poison = _can_tally = True
    rounds: tuple[np.ndarray, np.ndarray] | None = None
    _block: Block

    def __init__(
        self,
        job: JobParts,
        *,
        topology: Topology | None = None,
        period: int = 1,
        probability: float = 1.0,
        momentum: str = KEPT,
        evaluated_peers: int | None = None,
        local_steps: int | None = None,
        local_epochs: float | None = None,
        **base: Any,
    ) -> None:
        super().__init__(job, **base)
        self.topology = topology or Topology(complete, len(job.nodes), job.seed)
        self.period = period
        self.probability = probability
        self.momentum = momentum
        self.keeps_optimizer_state = momentum != RESET or period > 1 or probability < 1
        if local_steps or local_epochs:
            self.rounds = steps_per_round(job.learner, job.nodes, local_steps or 1, local_epochs)
        if self.remembers:
            self.fewest = len(job.nodes)
        honest = super().observed(0)
        self._observed = Random().select(0, evaluated_peers or len(honest), honest, job.seed)

    def _planned_work(self, step: int) -> tuple[float | np.ndarray, float, float]:
        return 1 if self.rounds is None else self.rounds[0], *super()._planned_work(step)[1:]

    def observed(self, step: int) -> np.ndarray:
        return self._observed

    @cached_property
    def mixed(self) -> slice:
        """The columns that peers send and mix: all, except statistics that each peer keeps to itself."""
        learner = self.job.learner
        return slice(learner.parameters if self.job.local_statistics else learner.size)

    @cached_property
    def exchanged(self) -> dict[str, Channel]:
        """The channels of the rows that nodes send each other, by their names."""
        names = [*self.sends, *(sorted(self._optimizer_rows()) if self.momentum == MIXED else ())]
        return {name: self._channel(name, number) for number, name in enumerate(names, 1)}

    def _channel(self, name: str, number: int) -> Channel:
        columns = self.columns if name in self.sends else ()
        width = self.mixed.stop if name in self.sends else self.job.learner.parameters
        rows: dict[str, Any] = {"dtype": self.job.row_dtype, "compressor": self.job.compressor, "columns": columns}
        return Channel(name, number, width, WORKER, WORKER, self.layout, **rows)

    def _optimizer_rows(self) -> State:
        """Return the state of the optimiser that has a value for each parameter, for one node."""
        state = self.job.optimizer.init(self.job.theta[None])
        return {name: each for name, each in state.items() if each.shape == (1, self.job.learner.parameters)}

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (*self.exchanged.values(), self.report, self.snapshot, *work_channels(self.job))

    def typical_gathers(self, nodes: np.ndarray) -> Iterator[Gather]:
        if self.exchanged:  # for attacks; their kernels suit any degree
            yield Gather(next(iter(self.exchanged.values())), min(3, len(self.job.nodes)), None, self.job.f)

    def load_kernels(self, nodes: np.ndarray) -> None:
        if self.job.observer in nodes:
            import kuiper.topology.spectrum  # noqa: F401 - for `introduce`
        shape = len(self.job.nodes), self.job.learner.size
        if nodes[0] != self.job.observer and self.job.theta.is_cpu and mixes_in_one_pass(self.job, *shape):
            load_kernel()

    def exchanges(self, step: int) -> bool:
        """Return True if nodes exchange in a step."""
        return step % self.period == 0

    def mixing(self, step: int) -> Mixing:
        """Return the edges of a step, between nodes that take part, with their weights."""
        if not self.exchanges(step):
            return Mixing.none()
        return self.among_active(step, self.topology.mixing(step // self.period))

    def among_active(self, step: int, mixing: Mixing) -> Mixing:
        """Return the edges between nodes that take part in a step."""
        if self.probability == 1:
            return mixing
        return mixing.among(taking_part(self.job.seed, step, self.job.nodes, self.probability, self.period))

    def edges(self, step: int) -> Exchange:
        """Return the edges of a step."""
        return self.mixing(step).exchange

    def init(self, thetas: torch.Tensor, edges: Exchange) -> State:
        """Return what a method keeps from step to step besides the models thetas (k, d).

        Args:
            edges: of the first step, to the nodes of the block.
        """
        return {}

    async def start(self, block: Block, state: State) -> None:
        """Send again what was on its way when the checkpoint was written."""

    @abstractmethod
    async def step(self, block: Block, x: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        """Return the models (k, d) of a block after a step, and what the method keeps, from those before it."""

    def own_columns(self, link: Link) -> dict[str, np.ndarray]:
        spent = {f"own {name}": each for name, each in self._block.costs.spent.items()}
        return {"clock": link.clock.times_of(link.nodes), **spent}

    def about_each(self, step: int, nodes: np.ndarray, spent: State) -> dict[str, Any]:
        each = {name: spent[name].numpy()[nodes].tolist() for name in COSTS}
        return {"bytes_out": each.pop("bytes_out"), "phases": each}

    async def serve(self, link: Link) -> None:
        if not self.job.checkpoints.step:
            self.introduce()
        await super().serve(link)

    def introduce(self) -> None:
        """Record the graph, and what becomes of the optimiser's state and of BatchNorm's statistics."""
        from kuiper.topology.spectrum import facts  # SciPy takes a third of a second, and only the recorder needs it

        job, found = self.job, facts(self.topology) if self.exchanged else {}
        if self._optimizer_rows():
            found["momentum"] = self.momentum if self.exchanged else KEPT
        if job.learner.model.statistics:
            mixed = job.learner.size > job.learner.parameters and not job.local_statistics
            found["statistics"] = MIXED if mixed else "estimated anew" if not job.local_statistics else KEPT
        job.recorder.metrics.event("topology", **found)
        job.recorder.log.info("the graph of the nodes", extra=found)

    async def work(self, link: Link) -> None:
        thetas, optimizer = self.job.theta.repeat(len(link.nodes), 1), self.job.optimizer
        kept, own = optimizer.init(thetas), self.init(thetas, self.edges(self.period).to(link.nodes))
        state = self.begin("work", link, {"thetas": thetas, **kept, **own})
        thetas = state["thetas"]
        block = self._block = Block(self, link, {name: state[name] for name in kept})
        own = {name: each for name, each in state.items() if name in own or name not in ("thetas", *kept)}
        del state, kept  # they would keep the initial tensors alive
        for channel in self.exchanged.values():
            link.expect(channel, self.edges)
        if self.job.checkpoints.step:
            await self.start(block, own)
        for step in self.steps():
            block.begin(step)
            try:
                after, own = await self.step(block, thetas, own)
                await block.work.settle(step)
                block.models = after
                await self.settle_momentum(block)
            except QuorumLost:
                raise
            except JobFailed:
                await self._report(link, step, thetas, block.losses)
                raise
            block.end()
            thetas = after
            await self.report_step(link, step, thetas, block.losses, {"thetas": thetas, **block.optimizer_state, **own})

    async def settle_momentum(self, block: Block) -> None:
        """Mix or reset the optimiser's state of the nodes that have exchanged."""
        if self.momentum == KEPT or not self.exchanges(block.step):
            return
        active = np.isin(block.nodes, block.mixing.exchange.receivers)
        if self.momentum == RESET and (self.rounds is not None or self._training_step.facts.gives_update):
            return self._begin_anew(block, np.flatnonzero(active))
        for name in sorted(self._optimizer_rows()):
            rows = block.optimizer_state[name]
            if self.momentum == MIXED:
                rows = await block.mixed(rows, name)
            elif active.any():
                rows = rows.clone()
                rows[torch.from_numpy(active).to(rows.device)] = 0
            block.optimizer_state[name] = rows

    def _begin_anew(self, block: Block, indices: np.ndarray) -> None:
        """Give some nodes of a block a new optimizer, as federated clients get in each round."""
        states, device = self._training_step.states, self.job.theta.device
        for node in block.nodes[indices].tolist() if self._training_step.facts.gives_update else ():
            if states is not None and (kept := states.get(node, device)).pop("optimizer", None) is not None:
                states.put(node, kept)
        for name, fresh in self.job.optimizer.init(block.models[indices]).items():
            block.optimizer_state[name][indices] = fresh
