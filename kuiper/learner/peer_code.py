"""Calls of the user's functions that need a peer's own model: `peer_update`, and an `evaluate` with its `state`."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from kuiper import random
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.messages import unpack
from kuiper.boundary.sandbox import Flags
from kuiper.data.silos import ClientData
from kuiper.errors import JobFailed
from kuiper.learner.learner import Learner
from kuiper.learner.node_scores import NodeScorer
from kuiper.learner.node_states import NodeStates
from kuiper.learner.server_code import require_only
from kuiper.learner.user_code import local_data
from kuiper.learner.user_code.steps import NUMBERS
from kuiper.optim.layout import shaped_views
from kuiper.tasks.calling import is_number

log = logging.getLogger(__name__)

PEER_UPDATE = "peer_update"


@dataclass(frozen=True)
class Neighbour:
    """A neighbour's message, as `peer_update` gets it.

    Attributes:
        samples: the size of its training set.
        mixing_weight: of its edge to this peer.
        weights: the tensors that peers send, with the names and order of `state_dict()`. BatchNorm's counts of
            batches are not sent, and are 0.
    """

    id: int
    samples: int
    mixing_weight: float
    weights: dict[str, Tensor]
    upload: dict[Any, Any]


class Arrived(NamedTuple):
    """The messages of m neighbours, in order of ids: their mixing weights (m,), models (d,) and packed uploads."""

    nodes: np.ndarray
    mixing_weights: np.ndarray
    rows: Sequence[Tensor]
    uploads: Sequence[np.ndarray]


class PeerCode:
    """The user's code on the peers of a process. Each call gets its state as an argument, so a pool can compute it.

    Attributes:
        function: the `peer_update`, if any.
        states: the store that the training step uses too; None if `peer_update` and `evaluate` take no `state`.
        scores_at_peers: True if `evaluate` takes an argument that belongs to a peer.
        checks_itself: True if one call may be repeated, to find state that is kept elsewhere.
    """

    def __init__(
        self,
        learner: Learner,
        function: UserFunction | None,
        states: NodeStates | None,
        scores_at_peers: bool,
        checks_itself: bool,
    ) -> None:
        self.function, self.states, self.scores_at_peers = function, states, scores_at_peers
        self.checks_itself, self._learner, self._warned = checks_itself, learner, set[str]()
        model = learner.model
        self._names = list(dict.fromkeys([*model.module.state_dict(), *model.slices]))
        counters = {name: name.removesuffix("running_mean") + "num_batches_tracked" for name in model.statistics}
        untracked = set(self._names) - model.slices.keys() - model.frozen.keys()
        self._counters = {mean: name for mean, name in counters.items() if name in untracked}

    def mix(
        self, node: int, step: int, theta: Tensor, arrived: Arrived, states: NodeStates | None
    ) -> tuple[Tensor, dict[str, float], NodeStates | None]:
        """Call `peer_update` on a peer's model (d,). Return the new model, the numbers to record, and `states`.

        Args:
            states: holds the peer's state, and is changed by the call.
        """
        assert self.function is not None
        model, batches = self._learner.model, self._learner.batches
        kept = {} if states is None else states.get(node, theta.device)
        offered: dict[str, Any] = {"node": node, "step": step, "state": kept.setdefault("state", {})}
        if "local_data" in self.function.takes:
            offered["local_data"] = local_data.of_node(batches, node, step)
        neighbours = [self._neighbour(*each) for each in zip(*arrived, strict=True)]
        model.theta.copy_(theta)
        model.refresh()
        model.reset_statistics()
        for name in self._counters.values():  # They have counted the batches of all peers of this process.
            model.module.get_buffer(name).zero_()
        flags, lenient = Flags(model.module), partial(require_only, frozenset(model.trainable))
        try:  # A ScriptModule refuses the method of the instance.
            with torch.enable_grad(), nn.Module.register_load_state_dict_post_hook(model.module, lenient):
                draws = int(random.keys(batches.seed, PEER_UPDATE, node, step))
                result = self.function.call_seeded(draws, model.module.eval(), neighbours, **offered)
        finally:
            flags.restore()
            model.module.zero_grad()
        model.guard.accept_rewrites()
        model.read_back(PEER_UPDATE)
        if states is not None:
            states.put(node, kept, theta.device)
        return model.theta.clone(), self._numbers(result), states

    def _neighbour(self, node: Any, weight: Any, row: Tensor, upload: np.ndarray) -> Neighbour:
        model = self._learner.model
        sent = {name: place for name, place in model.slices.items() if place[0] < len(row)}  # not `buffers: local`
        weights = {
            name: model.as_module_tensor(name, view).clone(memory_format=torch.contiguous_format)
            for name, view in shaped_views(row, sent).items()
        }
        weights |= {name: row.new_zeros((), dtype=torch.int64) for mean, name in self._counters.items() if mean in sent}
        weights = {name: weights[name] for name in self._names if name in weights}
        samples = int(self._learner.batches.sizes[node])
        return Neighbour(int(node), samples, float(weight), weights, unpack(upload, row.device).get("upload", {}))

    def _numbers(self, result: Any) -> dict[str, float]:
        names = result.keys() & self._learner.model.slices.keys() if isinstance(result, Mapping) else ()
        if names or not isinstance(result, Mapping | None):
            raise JobFailed(
                f"it returns {'weights' if names else f'a {type(result).__name__}'}",
                "change the model in place, and return nothing or a dict of numbers",
                key=PEER_UPDATE,
            )
        numbers = {}
        for name, value in (result or {}).items():
            if is_number(value):
                numbers[f"{NUMBERS}peer_{name}"] = float(value.detach() if isinstance(value, Tensor) else value)
            elif value is not None and name not in self._warned:
                self._warned.add(name)
                log.warning("peer_update: %s is not recorded, because it is not one number", name)
        return numbers

    def scores(self, scorer: NodeScorer | None, node: int, theta: Tensor, states: NodeStates | None) -> dict[str, Any]:
        """Return the scores of a peer's model (d,) with its own state, which is lent in `states`.

        `test` has those on the common test set, unless peers lack it. `own` is the primary metric on the peer's own
        samples, if a scorer has chosen some.
        """
        learner, found = self._learner, dict[str, Any]()
        with learner.model.messages.scoring(node), learner.model.messages.scoring_with(states):
            if not isinstance(learner.data, ClientData):
                found["test"] = learner.evaluate(theta)
            if scorer is not None and node in scorer.nodes:
                found["own"] = scorer.of_own(theta, node)
        return found
