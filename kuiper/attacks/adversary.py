"""The Byzantine nodes of a job. An attack acts at its sender, in the receiver's gather, on data, or by silence.

Roles do not know about attacks: a link calls the adversary when rows leave and when they arrive, a learner when it
computes them.

Letters: b attackers, k batches of each, d parameters.
"""

import logging
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from kuiper import random, registry
from kuiper._base.memory.buffers import empty_like
from kuiper._base.node_sets import among
from kuiper._base.roles import SERVER
from kuiper._base.signatures import signature
from kuiper.aggregation import kernels
from kuiper.aggregation.arguments import as_returned
from kuiper.aggregation.context import Context
from kuiper.attacks.with_model import call_with_model
from kuiper.boundary.calling import Undoing, UserFunction, noting_draws, undoing_calls

if TYPE_CHECKING:
    from kuiper.aggregation import Rule
    from kuiper.aggregation.layers import Layout
    from kuiper.aggregation.split import SplitRule
    from kuiper.attacks.poisoning import Poisoning
    from kuiper.data import Dataset

log = logging.getLogger(__name__)

OFFERED = ("generator", "rule", "state", "across", "n", "before")
"""The arguments that an attack may get."""
_RULES = ("aggregator", "pre_aggregator")


@dataclass(eq=False)
class Adversary:
    """The Byzantine nodes of a job and what they do.

    Attributes:
        byzantine: (b,) int64 node ids, ascending.
        acts_on: 'gather' (omniscient: replaces rows at the receiver, from the honest rows of that gather),
            'neighbours' (the same at a peer, whose own row comes first), 'batches' (at the sender, from rows
            of its own batches in place of honest ones), 'rows' (at the sender), 'labels', 'inputs',
            'samples' (the function returns a `Poisoning`), 'nothing_sent', or 'none'.
        attack: the attack's function; None when there is nothing to call. One that takes `generator`, `rule`,
            `state` or `n` is given them; one that takes `before`, if it attacks models, the model before each; one
            that takes `across`, in gossip, a mask of the honest neighbours on the other side of the graph.
            A built-in one that takes `parameters` gets that of a `SplitRule`.
        seed: of what attacks draw, by node and step.
        rule: what the receiver applies; of a job, known once its model is.
        tolerated: the f that the receiver tells its rule for so many rows; None for the rule's own.
        batches: k, of one that acts on them.
        nodes: n, attackers and all.
        states: what an omniscient attack keeps between the gathers of each receiver, and one on models between the
            steps of each sender.
        rules: those of receivers that each keep a state of their own; other receivers apply `rule`.
        publishes: the attackers send models, not gradients: they are servers.
        sides: returns the side (n,) of each node in gossip, True or False; called once, by attacks that ask for it.
        edge_weights: returns W_ij for a step, a receiver and its senders. None if peers do not mix by them.
        servers: the Byzantine servers, None where there are none; this one has the workers.
        timing: when their rows arrive: 'first', before all honest ones, or 'device', as their device profiles say.
            None means 'device' without an attack and for attacks on data, and 'first' otherwise.
    """

    byzantine: np.ndarray
    acts_on: str = "none"
    attack: Callable[..., Any] | None = None
    seed: int = 0
    rule: Rule | SplitRule | None = None
    tolerated: Callable[[int], int] | None = None
    batches: int = 0
    nodes: int = 0
    states: dict[int, dict[str, Any]] = field(default_factory=dict)
    rules: dict[int, Rule | SplitRule] = field(default_factory=dict)
    publishes: bool = False
    sides: Callable[[], np.ndarray] | None = None
    edge_weights: Callable[[int, int, np.ndarray], np.ndarray] | None = field(default=None, init=False)
    servers: Adversary | None = None
    timing: str | None = None
    undoing: Undoing = nullcontext
    """Undoes what one call of the user's aggregator in a search does to global variables and files."""
    window: range | None = field(default=None, init=False)
    """The steps whose messages an attack on samples alters; None for all."""
    has_changed: bool | None = field(default=None, init=False)
    """True once the function has returned something else than it was given; None before its first call."""
    layout: Layout | None = field(default=None, init=False)
    """The layout of the model's parameters, if the attack takes `model`."""
    _models: dict[int | None, torch.Tensor] = field(default_factory=dict, init=False)
    _has_dropped_state = False

    def of(self, role: str | None) -> Adversary:
        """Return the adversary among the nodes of a role."""
        if role == SERVER:
            return self.servers or Adversary(self.byzantine[:0], seed=self.seed)
        return self

    @property
    def silent(self) -> np.ndarray:
        """Nodes that send nothing: to everyone else they are gone."""
        return self.byzantine if self.acts_on == "nothing_sent" else self.byzantine[:0]

    @property
    def early(self) -> np.ndarray:
        """Nodes whose rows arrive before all honest ones, whatever their devices are."""
        timing = self.timing or registry.default_timing(self.acts_on)
        return self.byzantine if timing == "first" else self.byzantine[:0]

    @property
    def alters_messages(self) -> bool:
        return bool(len(self.byzantine)) and self.acts_on not in ("none", "nothing_sent") and self.window != range(0)

    def _is_active(self, steps: int | np.ndarray) -> bool | np.ndarray:
        """Tell which steps lie in the attack's window."""
        if (window := self.window) is None:
            return True
        return (steps >= window.start) & (steps < window.stop) & ((steps - window.start) % window.step == 0)

    def _f_for(self, rows: int) -> int | None:
        """Return the f that the receiver's rule is given for so many rows; None without a rule."""
        if self.rule is None:
            return None
        return self.rule.f if self.tolerated is None else self.tolerated(rows)

    def _compared(self, given: torch.Tensor, attacked: torch.Tensor) -> torch.Tensor:
        """Return `attacked`. It is compared only until the first change, because that makes the host wait for a GPU."""
        self.has_changed = self.has_changed or not torch.equal(given, attacked)
        return attacked

    @cached_property
    def takes(self) -> frozenset[str]:
        """Parameters of the attack's function."""
        if isinstance(self.attack, UserFunction):
            return self.attack.takes
        return frozenset(signature(self.attack).parameters) if self.attack else frozenset()

    def _call(self, node: int, step: int, /, *args: Any, **given: Any) -> Any:
        """Call the attack's function. The user's gets global generators that are keyed by this node and step."""
        if self.attack is None:
            raise ValueError(f"an attack on {self.acts_on} needs a function")
        with undoing_calls(_RULES, self.undoing):
            if isinstance(self.attack, UserFunction):
                return self.attack.call_seeded(self._key(node, step), *args, **given, step=step)
            return self.attack(*args, **given)

    def note_models(self, nodes: np.ndarray, models: torch.Tensor) -> None:
        """Keep the model (d,) or the models (k, d) of nodes that are about to send or to gather updates."""
        if self.layout is not None:
            for node, model in zip(nodes.tolist(), models.expand(len(nodes), -1), strict=True):
                if self.acts_on != "rows" or node in self.byzantine:
                    self._models[node] = model

    def _with_model(self, call: Callable[..., Any], model: torch.Tensor | None) -> Callable[..., Any]:
        return call if self.layout is None else partial(call_with_model, call, self.layout, model)

    def _key(self, node: int, step: int) -> int:
        return int(random.keys(self.seed, "attack globals", node, step))

    def leaving(self, nodes: np.ndarray, rows: torch.Tensor, step: int) -> torch.Tensor:
        """Return the rows (k, d) that the senders send."""
        if self.acts_on != "rows" or not rows.numel():
            return rows
        bad = _indices(among(nodes, self.byzantine))
        if not len(bad):
            return rows
        sent = as_returned("attack", self._of_each(nodes, bad, rows, step), rows, (len(bad), *rows.shape[1:]))
        return self._compared(rows, empty_like(rows).copy_(rows).index_copy_(0, bad.to(rows.device), sent))

    def arriving(
        self, receiver: int, nodes: np.ndarray, rows: torch.Tensor, step: int, shared: bool = True
    ) -> torch.Tensor:
        """Return the rows (m, d) of one gather that the receiver's rule gets.

        Args:
            shared: others may look at these rows, too; False: those of attackers may be written to.
        """
        if self.acts_on != "gather" or not rows.numel():
            return rows
        state, rule = self.states.setdefault(receiver, {}), self.rules.get(receiver, self.rule)
        if shared:
            rows = (kernels.empty(len(rows), rows) if rows.is_cpu else torch.empty_like(rows)).copy_(rows)
        return self.replaced(nodes, rows, state, step, rule=rule, model=self._models.get(receiver))

    def estimating(self, nodes: np.ndarray) -> np.ndarray:
        """Return the indices in `nodes` of attackers that estimate the honest rows from their own batches."""
        return np.flatnonzero(among(nodes, self.byzantine)) if self.acts_on == "batches" else np.empty(0, np.int64)

    def estimated(self, rows_bkd: torch.Tensor, step: int | None, nodes: np.ndarray | None = None) -> torch.Tensor:
        """Return the row (b, d) that each of some attackers computes from k rows of its own.

        It takes its own rows for honest ones, and knows the rule but not the rule's state.

        Args:
            nodes: (b,) their ids, by which draws are keyed; None for their indices.
        """
        given = self._given(rule=self._copied(rows_bkd.shape[1] + len(self.byzantine), step), n=self.nodes)
        given |= self._given(parameters=getattr(self.rule, "parameters", None))
        if "rule" in given:
            given["rule"].state, given["rule"].context = {}, Context()
        count, width = len(self.byzantine), rows_bkd.shape[2]
        ids = range(len(rows_bkd)) if nodes is None else nodes.tolist()
        made = [self._call(node, step or 0, own, count, **given) for node, own in zip(ids, rows_bkd, strict=True)]
        return torch.stack([as_returned("attack", rows, rows_bkd[0], (count, width))[0] for rows in made])

    def at_receiver(
        self, receiver: int, own: torch.Tensor, senders: np.ndarray, rows: torch.Tensor, step: int = 0
    ) -> torch.Tensor:
        """Rows of one peer's neighbours; the peer's own row (d,) comes first, and counts as an honest one.

        Nothing is kept: which receivers share a process must not matter. In an all-gather, the receiver is one of the
        senders and counts once. An attack on `gather` then gets the same order at all receivers.
        """
        model, is_own = self._models.get(receiver), senders == receiver
        attacked = partial(self.replaced, state={}, step=None, draw=step, receiver=receiver, model=model)
        if is_own.any() and self.acts_on == "gather" and "across" not in self.takes:
            return attacked(senders, rows.clone())
        if is_own.any() and receiver not in self.byzantine:
            order = np.argsort(~is_own, kind="stable")
            return attacked(senders[order], rows[order.tolist()])[order.argsort().tolist()]
        return attacked(np.concatenate([[-1], senders]), torch.cat([own[None], rows]))[1:]

    def replaced(
        self,
        nodes: np.ndarray,
        rows: torch.Tensor,
        state: dict[str, Any],
        step: int | None,
        draw: int | None = None,
        rule: Rule | SplitRule | None = None,
        receiver: int | None = None,
        model: torch.Tensor | None = None,
    ) -> torch.Tensor:
        """Replace the attackers' rows by what they compute from the honest ones; return all.

        Args:
            rows: (m, d); those of attackers are written to.
            step: of the rule, and of draws where `draw` does not say another number.
            rule: the receiver's; None for `self.rule`.
            receiver: a peer, whose own row comes first.
            model: (d,) the receiver's.
        """
        is_bad = among(nodes, self.byzantine)
        if (count := int(np.count_nonzero(is_bad))) in (0, len(nodes)):
            return rows
        given = self._given(rule=self._copied(len(nodes), step, rule) if "rule" in self.takes else None, state=state)
        given |= self._given(parameters=getattr(rule or self.rule, "parameters", None))
        if (tried := given.get("rule")) is not None and (tried.takes or getattr(tried, "requires", ())):
            # It is tried on the honest rows, followed by the attackers'.
            tried.context = replace(tried.context, nodes=np.concatenate([nodes[~is_bad], nodes[is_bad]]))
        draw = (step if draw is None else draw) or 0
        if "generator" in self.takes:
            given["generator"] = random.numpy_generator(self.seed, "attack", 0, draw)
        if "across" in self.takes and receiver is not None:
            given["across"] = self._side_of[nodes[~is_bad][1:]] != self._side_of[receiver]
        if "pulls" in self.takes and receiver is not None and self.edge_weights:
            weights = self.edge_weights(draw, receiver, nodes[1:])
            given["pulls"] = weights[~is_bad[1:]] / weights[is_bad[1:]].mean() if np.ptp(weights) else None
        chosen = _selection(~is_bad)
        honest = rows[chosen] if isinstance(chosen, slice) else rows.index_select(0, chosen.to(rows.device))
        if isinstance(self.attack, UserFunction) and receiver is None:
            given.pop("state", None)
            call = partial(self.attack.kept_in(state).call_with_state, self._key(0, draw), step=draw)
            with undoing_calls(_RULES, self.undoing):
                made = self._with_model(call, model)(honest, count, **given)
        else:
            made = self._with_model(partial(self._call, 0, draw), model)(honest, count, **given)
            if isinstance(self.attack, UserFunction) and state and not self._has_dropped_state:
                self._has_dropped_state = True
                log.warning("attack: on gossip models its `state` is empty in every call, so what it stores is dropped")
        sent = as_returned("attack", made, honest, (count, rows.shape[1]))
        # of an honest row that it copies
        is_view = sent.untyped_storage().data_ptr() == rows.untyped_storage().data_ptr()
        rows[_selection(is_bad)] = sent.clone() if is_view else sent
        return rows

    @cached_property
    def _side_of(self) -> np.ndarray:
        return self.sides() if self.sides else np.zeros(self.nodes, bool)

    def _given(self, **context: Any) -> dict[str, Any]:
        """Return the values that the attack's function has parameters for."""
        return {name: value for name, value in context.items() if name in self.takes}

    def _copied(self, rows: int, step: int | None, rule: Rule | SplitRule | None = None) -> Rule | SplitRule | None:
        """The receiver's rule as it will be applied to so many rows, on a copy of its state."""
        f, rule = None if self.tolerated is None else self.tolerated(rows), rule or self.rule
        return None if rule is None else rule.copy(f, step)

    def poisoning(self, data: Dataset) -> Poisoning | None:
        """Return the plan of an attack on the samples of a dataset; None for any other attack."""
        return self._call(0, 0, data, self.byzantine) if self.attack and self.acts_on == "samples" else None

    def labels(self, nodes: np.ndarray, labels: torch.Tensor, classes: int) -> torch.Tensor:
        """Labels (k, ...) as each node of a block sees them."""
        if self.acts_on != "labels":
            return labels
        bad = _indices(among(nodes, self.byzantine)).to(labels.device)
        if not len(bad):
            return labels
        given = self._given(generator=random.numpy_generator(self.seed, "attack"))  # always the same, and for all
        return self._compared(labels, labels.index_copy(0, bad, self._call(0, 0, labels[bad], classes, **given)))

    def inputs(self, nodes: np.ndarray, inputs: torch.Tensor, number: int) -> torch.Tensor:
        """Inputs (k, b, ...) of one batch of each node of a block."""
        if self.acts_on != "inputs":
            return inputs
        bad = _indices(among(nodes, self.byzantine))
        if not len(bad):
            return inputs
        attacked = inputs.index_copy(0, bad.to(inputs.device), self._of_each(nodes, bad, inputs, number))
        return self._compared(inputs, attacked)

    def _of_each(self, nodes: np.ndarray, bad: torch.Tensor, rows: torch.Tensor, step: int) -> torch.Tensor:
        """Apply the attack to some rows; node by node where each has its own draws or model."""
        ids, own = nodes[bad.numpy()].tolist(), rows[bad]
        before = None
        if self.publishes and "before" in self.takes:
            before = torch.stack([self._before(node, row, step) for node, row in zip(ids, own, strict=True)])

        def attacked(part: slice, own: torch.Tensor) -> torch.Tensor:
            given: dict[str, Any] = {} if before is None else {"before": before[part]}
            if before is None and "generator" in self.takes:
                given["generator"] = random.numpy_generator(self.seed, "attack", ids[part.start], step)
            call = partial(self._call, ids[part.start], step)
            made: torch.Tensor = self._with_model(call, self._models.pop(ids[part.start], None))(own, **given)
            return made

        if before is not None or ("generator" not in self.takes and self.layout is None):
            with noting_draws() as draws:
                together = attacked(slice(0, len(ids)), own)
            if not draws or len(ids) == 1:
                return together
        return torch.cat(
            [attacked(slice(at, at + 1), rows[index : index + 1]) for at, index in enumerate(bad.tolist())]
        )

    def _before(self, node: int, model: torch.Tensor, step: int) -> torch.Tensor:
        """Return the model (d,) that a server had before the update that led to this one.

        A server publishes the model with which a step begins, and perhaps, later in the step, the one that it then has.
        The first model of all has none before it, and is its own.
        """
        state = self.states.setdefault(node, {})
        begun = state.get("begun", model)
        if int(state.get("step", torch.tensor(-1))) != step:
            state.update(step=torch.tensor(step), begun=model.clone())
        return begun


def _indices(mask: np.ndarray) -> torch.Tensor:
    return torch.from_numpy(np.flatnonzero(mask))


def _selection(mask: np.ndarray) -> slice | torch.Tensor:
    """Return the index of the rows where a mask is true: a slice where they are side by side, which copies none."""
    [indices] = mask.nonzero()
    first, stop = int(indices[0]), int(indices[-1]) + 1
    return slice(first, stop) if stop - first == len(indices) else torch.from_numpy(indices)
