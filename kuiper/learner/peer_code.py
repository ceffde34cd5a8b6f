"""Calls of the user's functions that need a peer's own model: `peer_update`, and an `evaluate` with its `state`."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from kuiper import random
from kuiper._base.score.names import NUMBERS
from kuiper._base.tensors import in_eval_mode
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.functions import PEER_UPDATE
from kuiper.boundary.kinds import Message
from kuiper.boundary.loading import require_only
from kuiper.boundary.messages import EMPTY, pack, unpack
from kuiper.boundary.seeding import seeded
from kuiper.data.silos import ClientData
from kuiper.errors import JobFailed
from kuiper.learner.learner import Learner
from kuiper.learner.node_scores import NodeScorer
from kuiper.learner.node_states import ATTRIBUTES
from kuiper.learner.user_code.results import read_result
from kuiper.learner.user_code.round_batches import RoundBatches
from kuiper.learner.user_code.work import WorkMeter
from kuiper.optim.layout import shaped_views
from kuiper.tasks.notices import warn_once


@dataclass(frozen=True)
class Neighbour(Message):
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
    """The user's code on the peers of a process.

    Attributes:
        function: the `peer_update`, if any.
        scores_at_peers: True if the job has a `personal_model`, or `evaluate` takes an argument of a peer.
        checks_itself: True if one call may be repeated, to find state that is kept elsewhere.
    """

    def __init__(
        self,
        learner: Learner,
        function: UserFunction | None,
        scores_at_peers: bool,
        checks_itself: bool,
    ) -> None:
        self.function, self.scores_at_peers = function, scores_at_peers
        self.checks_itself, self._learner = checks_itself, learner
        model = learner.model
        self._names = list(dict.fromkeys([*model.module.state_dict(), *model.slices]))
        counters = {name: name.removesuffix("running_mean") + "num_batches_tracked" for name in model.statistics}
        untracked = set(self._names) - model.slices.keys() - model.frozen.keys()
        self._counters = {mean: name for mean, name in counters.items() if name in untracked}

    def mix(self, node: int, step: int, theta: Tensor, arrived: Arrived) -> tuple[Tensor, dict[str, float]]:
        """Call `peer_update` on a peer's model (d,). Return the new model and the numbers to record."""
        assert self.function is not None
        model, batches, calls = self._learner.model, self._learner.batches, self._learner.model.node_calls
        neighbours = [self._neighbour(*each) for each in zip(*arrived, strict=True)]
        model.load(theta)
        model.reset_statistics()
        lenient = partial(require_only, frozenset(model.trainable))
        with calls.at(node) as kept, seeded(int(random.keys(batches.seed, PEER_UPDATE, node, step)), gpu=True):
            arguments = calls.arguments(self.function, node, step, kept, batches)
            # A ScriptModule refuses the method of the instance.
            loading = nn.Module.register_load_state_dict_post_hook(model.module, lenient)
            no_batches = RoundBatches(lambda: iter(()), 0, 0, tuple)
            meter = WorkMeter(no_batches, "local_data" in self.function.takes)
            with calls.updating(), torch.enable_grad(), loading, meter.watching():
                result = self.function.call(in_eval_mode(model.module), neighbours, **arguments)
            model.read_back(PEER_UPDATE)
        if meter.has_trained():
            model.step.tally.add({node: meter.trained({})})
        if (self._learner.engine == "batched" or model.written_out) and (name := calls.replaced_setting()):
            message = f"it changes {name}, and the built-in step computes all peers of this model alike"
            raise JobFailed(message, "train with a `train_step` or a `local_update`", key=PEER_UPDATE)
        with torch.no_grad():
            numbers = read_result(PEER_UPDATE, result, model.module)
            return model.theta.clone(), {f"{NUMBERS}peer_{name}": float(each) for name, each in numbers.items()}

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

    def scores(self, scorer: NodeScorer | None, node: int, theta: Tensor) -> dict[str, Any]:
        """Return the scores of a peer's model (d,) with its own state and attributes; {} if they need neither.

        `test` has those on the common test set, unless peers lack it. `own` has its `NodeScores`, if a scorer
        has chosen samples of its own.
        """
        learner, found = self._learner, dict[str, Any]()
        if not (self.scores_at_peers or learner.model.node_calls.changes_model(node)):
            return found
        with learner.model.messages.scoring(node), learner.model.scoring_at(node):
            if not isinstance(learner.data, ClientData):
                found["test"] = learner.evaluate_own(theta, node)
            if scorer is not None and node in scorer.nodes:
                found["own"] = scorer.score(theta, node)
        return found

    def packed_attributes(self, node: int) -> np.ndarray:
        """Return the attributes that a peer has set on the module, as a message for `scores_with`."""
        model = self._learner.model
        with suppress(JobFailed, RecursionError):  # A message holds fewer types than a checkpoint, and no cycles.
            return pack({ATTRIBUTES: dict(enumerate(model.node_calls.model_attributes(node)))}, "model")
        text = "eval_at_time and eval_at_bytes score models without the peers' attributes, as some cannot be sent"
        warn_once(model.module, f"{text}; if `forward` reads these, use `eval_interval`")
        return EMPTY

    def scores_with(self, packed: np.ndarray, scorer: NodeScorer | None, node: int, theta: Tensor) -> dict[str, Any]:
        """Return `scores` at the observer, with the attributes that a peer has sent."""
        calls = self._learner.model.node_calls
        with calls.discarding():
            tree = list(unpack(packed, theta.device).get(ATTRIBUTES, {}).values())
            calls.put_model_attributes(node, tree)
            return self.scores(scorer, node, theta)
