"""The base of every algorithm: the parts of its job, its channels, and two coroutines.

`serve` is the role of a block of servers, or of the observer of a job without servers; `work` that of a block of
workers. Neither depends on the number of processes.
"""

from __future__ import annotations

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Protocol

import numpy as np
import torch

from kuiper.aggregation.gram import combine
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.budgets import Budgets
from kuiper.algorithms.non_finite import NonFinitePolicy, finite_models
from kuiper.compat.configs import NEW_STATE
from kuiper.compression import ERROR, Compressor
from kuiper.errors import JobFailed, RecordError
from kuiper.learner import Learner
from kuiper.learner.saved import ModelWriter
from kuiper.link import STEP, Channel, Gathered, Link
from kuiper.optim import Optimizer, State
from kuiper.record import Recorder
from kuiper.record.checkpoints import CheckpointManager

RULE, ATTACK, SELECTOR, BUDGETS = "rule ", "attack ", "selector ", "budgets "
"""Prefixes of the state of a part of the job in a checkpoint; it may change shape, or be missing."""


class Stateful(Protocol):
    """A part of a job with a state between steps, which a checkpoint holds."""

    state: State


@dataclass(frozen=True)
class JobParts:
    """The parts of one job, built from its resolved configuration.

    Attributes:
        nodes: (n,) all workers, peers or clients.
        servers: (s,) nodes n, n + 1, ...; none in a job of peers.
        observer: the node that observes a job of peers.
        senders: (s,) nodes that are not silent.
        byzantine: (b,) nodes that attack.
        f, f_servers: declared number of Byzantine workers and servers.
        quorum: rows that a gather waits for; None for all live senders.
        deadline: seconds after which a gather ends with the rows that have arrived; None for never.
        on_nan: 'stop', 'drop' or None, see `NonFinitePolicy`.
        row_dtype: of gradients, updates and peers' parameters while they travel.
        theta: (d,) the initial model, the same everywhere. Where rows also hold BatchNorm's statistics,
            d is the width of a row, here and in all algorithms.
        rule: (rows (m, d), f, step) -> (d,), with its state between steps; None for an algorithm without.
        averages: True if the rule is the plain mean, which FedAvg may weight.
        compressor: of gradients, updates and what peers send; None to send them as they are.
        trusted: the node whose row the rule trusts, as the index of that row; None where it trusts none.
        checkpoints: of this process; by default none are written.
        scores_nodes: True to record the spread of the leading score over nodes.
        saved: writes the trained model; by default none.
        byzantine_servers, silent_servers: those that attack, and those of them that send nothing.
        model_rule: rule for the models of several servers.
        attack_states, server_attack_states: of attacks on gradients and on models, what they keep between the gathers
            of each receiver, or the steps of each sender; replaced entry by entry.
        attacked_rules, attacked_model_rules: rules for gradients and for models by the node that applies them, of
            algorithms in which each node has its own; attacks that search against a rule look here.
        unit: name of one iteration, step or round, in logs and errors.
        counts_known: True if a gather knows which rows count before they are computed: in a simulation, and on the
            virtual clock.
        own_models: True if nodes keep models of their own, which differ.
        local_statistics: True if peers do not send BatchNorm's statistics, where rows hold them.
        eval_at_time, eval_at_bytes: budgets at which the model is evaluated too, see `Budgets`.
    """

    seed: int
    steps: int
    eval_interval: int
    nodes: np.ndarray
    servers: np.ndarray
    observer: int
    senders: np.ndarray
    byzantine: np.ndarray
    f: int
    quorum: int | None
    deadline: float | None
    on_nan: str | None
    row_dtype: torch.dtype
    theta: torch.Tensor
    learner: Learner
    rule: Rule | SplitRule | None
    averages: bool
    trusted: int | None
    optimizer: Optimizer
    schedule: Callable[[int, int], float]
    recorder: Recorder
    checkpoints: CheckpointManager = field(default_factory=CheckpointManager)
    scores_nodes: bool = False
    saved: ModelWriter = field(default_factory=ModelWriter)
    unit: str = "step"
    counts_known: bool = False
    own_models: bool = False
    local_statistics: bool = False
    attack_states: dict[int, State] = field(default_factory=dict)
    server_attack_states: dict[int, State] = field(default_factory=dict)
    attacked_rules: dict[int, Rule | SplitRule] = field(default_factory=dict)
    attacked_model_rules: dict[int, Rule | SplitRule] = field(default_factory=dict)
    byzantine_servers: np.ndarray = field(default_factory=lambda: np.empty(0, np.int64))
    silent_servers: np.ndarray = field(default_factory=lambda: np.empty(0, np.int64))
    f_servers: int = 0
    model_rule: Rule | SplitRule | None = None
    compressor: Compressor | None = None
    eval_at_time: tuple[float, ...] = ()
    eval_at_bytes: tuple[float, ...] = ()


class Algorithm(ABC):
    """Two roles, one for the servers or the observer and one for a block of workers.

    Args:
        job: its parts.
        records: True if this role records a line per step; in a simulation only `serve` does.

    Attributes:
        several_quorums: True if several nodes each gather from all senders, with a quorum of their own.
    """

    several_quorums = False

    def __init__(self, job: JobParts, records: bool = True) -> None:
        self.job = job
        self.records = records
        self.policy = NonFinitePolicy(job.on_nan, job.recorder, job.unit)
        self.budgets = Budgets(job.eval_at_time, job.eval_at_bytes)
        self._counted = np.zeros(len(job.nodes) + len(job.servers), bool)

    @property
    @abstractmethod
    def channels(self) -> tuple[Channel, ...]:
        """The channels of everything that the algorithm sends."""

    @property
    def stateful(self) -> bool:
        """True if nodes have state of their own that a checkpoint must hold."""
        return False

    @property
    def reassigns(self) -> bool:
        """True if any process may answer for the workers of a lost one: simulated nodes, and clients."""
        return self.job.counts_known and not (self.stateful or self.several_quorums)

    @property
    def corrects_errors(self) -> bool:
        """True if workers keep what compression leaves out of their rows, see `kuiper.compression.ErrorFeedback`."""
        return self.job.compressor is not None and self.job.compressor.error_feedback

    def errors(self, nodes: int) -> State:
        """Return the errors of so many workers that have sent nothing; {} where none are kept."""
        return {ERROR: self.job.theta.new_zeros(nodes, self.job.learner.size)} if self.corrects_errors else {}

    @abstractmethod
    async def serve(self, link: Link) -> None:
        """Run a block of servers, or the observer, from the first step to the last."""

    @abstractmethod
    async def work(self, link: Link) -> None:
        """Run a block of workers, until the servers end or the steps do."""

    def warm_up_rows(self) -> None:
        """Compute a row before the clock starts, in every process: the first one is slow."""
        self.job.learner.gradients(self.job.theta, self.job.nodes[:1], batch=1)

    def warm_up(self) -> None:  # noqa: B027, an algorithm without a rule has nothing to warm up
        """Use the rule once before the clock starts: its first call imports and compiles."""

    def _warm_up(self, rows: int, f: int) -> None:
        """Aggregate so many rows of zeros, which take no memory, with a copy of the rule."""
        assert self.job.rule is not None
        zero = self.job.theta.new_zeros(1, dtype=self.job.row_dtype)
        zeros = zero.expand(rows, self.job.learner.size)
        self.job.rule.copy()(zeros, f, step=0)
        self._mean(zeros, np.ones(rows))

    def stateful_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        """Return the rules and other parts with a state that a role uses, by the prefix of it in a checkpoint."""
        return {} if self.job.rule is None or role != "serve" else {RULE: self.job.rule}

    def _saved_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        parts = self.stateful_parts(role, nodes)
        return {**parts, BUDGETS: self.budgets} if role == "serve" else parts

    def steps(self) -> Iterator[int]:
        """Iterate over the steps that are left."""
        return iter(range(self.job.checkpoints.step + 1, self.job.steps + 1))

    def begin(self, role: str, link: Link, fresh: State) -> State:
        """Return the state that a role begins with: that of the checkpoint, or else `fresh`.

        Raises:
            RecordError: the checkpoint is of another shape, or of other nodes.
        """
        saved = self.job.checkpoints.saved(role)
        if saved is None:
            return fresh
        values, state = saved
        parts = self._saved_parts(role, link.nodes)
        kept = {name for name in state if name.startswith((RULE, ATTACK, *parts))}
        for prefix, part in parts.items():
            part.state = self._with_prefix(state, prefix)
        if role == "serve":
            for prefix, attack_state in self._attack_states(link.nodes):
                attack_state.update(self._with_prefix(state, prefix))
        state = {name: each for name, each in state.items() if name not in kept}
        state |= {name: fresh[name] for name in NEW_STATE if name in fresh and name not in state}
        shapes = [{name: each.shape for name, each in one.items()} for one in (state, fresh)]
        if shapes[0] != shapes[1] or values["nodes"] != link.nodes.tolist():
            raise RecordError(
                f"the checkpoint of {self.job.unit} {self.job.checkpoints.step} is not of this job's {role}",
                "resume with the configuration that it was made with",
            )
        link.set_times(np.array(values["times"]))
        return {name: each.to(fresh[name].device) for name, each in state.items()}

    def keep(self, role: str, link: Link, step: int, state: State, nodes: np.ndarray | None = None) -> bool:
        """Hand in a role's state after a step; it is written when a checkpoint is due.

        Args:
            state: as `begin` takes it; it must not change from here on. That of a block has a row per node.
            nodes: of the first process, the nodes whose rows the step used. The checkpoint names all since the one
                before it, because their state has changed since then.

        Returns:
            True if a checkpoint was due.
        """
        checkpoints = self.job.checkpoints
        if nodes is not None:
            self._counted[nodes] = True
        due = checkpoints.due(role, step)
        if due is None:
            return False
        for prefix, part in self._saved_parts(role, link.nodes).items():
            state = state | {f"{prefix}{name}": each.clone() for name, each in part.state.items()}
        if role == "serve":
            for prefix, attack_state in self._attack_states(link.nodes):
                state = state | {f"{prefix}{name}": each for name, each in attack_state.items()}
        values = {"nodes": link.nodes.tolist(), "times": link.times().tolist()}
        if nodes is not None:
            values |= {"present": np.flatnonzero(self._counted).tolist(), "record": self.job.recorder.state()}
            self._counted[:] = False
        checkpoints.give(role, due, values, state)
        return True

    def _attack_states(self, nodes: np.ndarray) -> Iterator[tuple[str, State]]:
        """Iterate over what attacks keep of some servers, with its prefix; the only server of a job needs no id."""
        for node in nodes.tolist():
            several = len(self.job.servers) > 1
            yield f"{ATTACK}{node} " if several else ATTACK, self.job.attack_states.setdefault(node, {})
            if several:
                yield f"{ATTACK}on models {node} ", self.job.server_attack_states.setdefault(node, {})

    def _with_prefix(self, state: Mapping[str, torch.Tensor], prefix: str) -> State:
        """Return the part of a checkpoint's state under a prefix, without the prefix; selectors work on the CPU."""
        device = "cpu" if prefix == SELECTOR else self.job.theta.device
        return {name.removeprefix(prefix): each.to(device) for name, each in state.items() if name.startswith(prefix)}

    def lr_scale(self, step: int) -> float:
        """Return the factor of the learning rate at a step."""
        return self.job.schedule(step - 1, self.job.steps)

    def evaluates(self, step: int) -> bool:
        """True at the start, every `eval_interval` steps, and at the end."""
        return step % self.job.eval_interval == 0 or step == self.job.steps

    def observes(self, step: int) -> bool:
        """True if the recording process needs the models of a step: any step may be the last within a budget."""
        return self.evaluates(step) or bool(self.budgets)

    def record(self, link: Link, step: int, **values: Any) -> None:
        """Record a line of metrics for this step, with the traffic since the last."""
        if self.records:
            self.record_step(step, link.now(), **link.traffic.take(), **values)

    def record_step(self, step: int, clock: float, **values: Any) -> None:
        """Record a step. If it exceeded a budget, evaluate the step before it first."""
        moved = values["bytes_out"] + (values["bytes_in"] if len(self.job.servers) else 0)
        if held := self.budgets.spend(clock, moved):
            self.evaluate_held(float(held["spent"][0]), step - 1, held)
        self.job.recorder.step(step, clock=clock, **values)

    def evaluate_held(self, clock: float, step: int, held: State) -> None:
        """Evaluate what was given to `Budgets.hold` at a step."""
        self._evaluate(clock, step, held["models"])

    def record_model(self, link: Link, step: int, theta: torch.Tensor, **values: Any) -> None:
        """Record a line for a step, after which the server holds the model theta (d,)."""
        self.record(link, step, **values)
        if not self.evaluates(step):
            self.budgets.hold(theta)
        if not finite_models(theta[None]).all():
            self.job.recorder.watch(step, fault="the model has values that are not finite")

    def evaluate_first(self, link: Link, theta: torch.Tensor) -> None:
        """Evaluate the model at the start of a run."""
        if not self.job.checkpoints.step:
            self.evaluate(link, 0, theta)

    def evaluate(self, link: Link, step: int, theta: torch.Tensor) -> None:
        """Evaluate the model theta (d,) and record its scores."""
        self._evaluate(link.now(), step, theta)

    def _evaluate(self, clock: float, step: int, theta: torch.Tensor) -> None:
        with self.job.recorder.phase("evaluate"):
            scores = self.job.learner.evaluate(theta)
            scores |= scores_of_nodes(self.job, theta, [scores[self.job.learner.model.task.leading.name]])
        self.job.recorder.evaluation(step, clock=clock, **scores, digest=digest(theta))
        save_model(self.job, step, theta, scores, "the server")

    @contextmanager
    def received(self, link: Link, step: int, gathered: Gathered) -> Iterator[tuple[Gathered, float | None]]:
        """Give a `with` block the usable rows of a gather, and the loss of its honest nodes.

        If the rows or the block end the job, the step is recorded first, so that a divergence is on record.

        Raises:
            JobFailed: rows are not finite, and the policy is to stop; or the run has diverged, and must stop.
        """
        loss = self.honest_loss(gathered)
        try:
            usable = self.policy.gathered(step, gathered)
        except JobFailed:
            with suppress(JobFailed):  # a divergence: the first error names the nodes
                self.record(link, step, loss=loss)
            raise
        try:
            yield usable, loss
        except Exception:  # of any kind: the rule may be the user's own
            self.record(link, step, loss=loss)
            raise

    def honest_loss(self, gathered: Gathered) -> float | None:
        """Return the mean loss over the honest nodes of a gather; None when it has none.

        With `on_nan: drop` losses that are not finite are left out, unless all are.
        """
        losses = gathered.columns["loss"][self.honest(gathered.nodes)]
        if self.job.on_nan == "drop" and np.isfinite(losses).any():
            losses = losses[np.isfinite(losses)]
        return float(losses.mean()) if len(losses) else None

    def under_attack(
        self,
        gathered: Gathered,
        result: torch.Tensor,
        weights: np.ndarray | None = None,
        rule: Rule | SplitRule | None = None,
    ) -> dict[str, float]:
        """Measure the effect of attackers in a gather on its aggregate (d,); {} without attackers.

        Args:
            weights: (m,) of the rows, for the honest mean too; None for equal ones.
            rule: that gave the result; None for that of the job.

        Returns:
            `deviation`, ||result - mean of the honest rows||, which definitions of a robust rule bound;
            `honest_norm`, the norm of that mean (both of parameters only); and `influence`, the attackers'
            part of the result's weight, if the rule has weights.
        """
        honest = self.honest(gathered.nodes)
        if honest.all():
            return {}
        weights = np.ones(len(honest)) if weights is None else weights
        rule = rule or self.job.rule
        found: dict[str, float | None] = {}
        if self.job.averages:
            found["influence"] = float(weights[~honest].sum() / weights.sum())
        elif rule is not None:
            found["influence"] = rule.influence(np.flatnonzero(~honest).tolist())
        if honest.any():
            mean = self._mean(gathered.rows, weights * honest)
            parameters = slice(self.job.learner.parameters)
            found["deviation"] = float((result.double() - mean)[parameters].norm())
            found["honest_norm"] = float(mean[parameters].norm())
        return {name: value for name, value in found.items() if value is not None}

    def aggregate(self, step: int, gathered: Gathered, f: int, rule: Rule | SplitRule | None = None) -> torch.Tensor:
        """Apply a rule, by default that of the job, to the rows of a gather, -> (d,).

        Raises:
            JobFailed: the row that the rule trusts is missing; or the rule fails.
        """
        node, nodes = self.job.trusted, gathered.nodes
        if node is not None and (len(nodes) <= node or nodes[node] != node):
            missing = np.setdiff1d(np.arange(node + 1), nodes).tolist()
            raise JobFailed(
                f"{self.job.unit} {step}: the rule trusts row {node}, that of node {node}, and there is none "
                f"of nodes {missing}",
                "resume the job with these nodes, or choose a rule that trusts none",
            )
        rule = rule or self.job.rule
        assert rule is not None
        return rule(gathered.rows, f, step)

    def _mean(self, rows: torch.Tensor, weights: np.ndarray) -> torch.Tensor:
        """Return the weighted mean (d,) of rows (m, d); rows of weight 0 are not read."""
        return combine(rows, weights[None].astype(float), [weights.sum()])[0]

    def honest(self, nodes: np.ndarray) -> np.ndarray:
        """Mask (m,) of the nodes that do not attack."""
        return ~np.isin(nodes, self.job.byzantine) & ~np.isin(nodes, self.job.byzantine_servers)


def reached(step: int, gathered: Gathered, own: np.ndarray, f: int) -> int:
    """Return the step that the senders of a gather have all reached; later than `step` for a block that is behind.

    Args:
        own: nodes of the block itself, which do not count.
        f: senders that may lie; of so few `step` is returned.
    """
    if STEP not in gathered.columns:
        return step
    others = gathered.columns[STEP][~np.isin(gathered.nodes, own)]
    return max(step, int(others.min())) if len(others) > f else step


def scores_of_nodes(job: JobParts, theta: torch.Tensor, values: list[float]) -> dict[str, Any]:
    """Return the spread of the leading score over honest nodes, if the job asks for it.

    Args:
        theta: (d,) the model that all nodes have, which is scored on the samples of each.
        values: of the nodes' own models on the test set, where each has its own.
    """
    if not job.scores_nodes:
        return {}
    part = "test"
    if not job.own_models:
        part, values = job.learner.evaluate_nodes(theta, np.setdiff1d(job.nodes, job.byzantine))
    return {**job.learner.model.task.leading.spread(values), "nodes_set": part}


def save_model(job: JobParts, step: int, theta: torch.Tensor, scores: Mapping[str, Any], source: str) -> None:
    """Write the model theta (d,) of an evaluation, if the job keeps it."""
    with job.recorder.phase("evaluate"):
        job.saved.offer(step, step == job.steps, scores, source, lambda: job.learner.state(theta, job.saved.saves))


def digest(models: torch.Tensor) -> str:
    """Return a short hash of the bits of one model (d,) or several (m, d)."""
    return hashlib.sha256(models.detach().cpu().contiguous().numpy().tobytes()).hexdigest()[:16]
