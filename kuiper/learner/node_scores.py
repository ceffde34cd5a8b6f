"""The primary metric of each node's model on that node's own samples, after optional fine-tuning."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import repeat
from typing import Any

import numpy as np
import torch

from kuiper._base.score import PEERS
from kuiper._base.score.undefined import has_diverged, mean_of_defined, warn_once
from kuiper.data import Dataset, Source
from kuiper.data.silos import ClientData
from kuiper.errors import SpecError
from kuiper.learner.evaluation.client_scores import NODE_SCORES
from kuiper.learner.evaluation.evaluate import evaluate, evaluate_nodes, evaluate_validation, trusted_batches
from kuiper.learner.evaluation.local_samples import (
    NODES,
    local_samples,
    matched_validation_samples,
    own_validation_samples,
    warn_of_unscored,
)
from kuiper.learner.evaluation.score_threads import scoring_pool
from kuiper.learner.learner import Learner
from kuiper.learner.personal import PersonalLearner
from kuiper.learner.pool.tasks import Task
from kuiper.optim import Optimizer
from kuiper.results.scoring_plan import MATCHED, OWN, ScoringPlan

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class NodeScoring:
    """The settings of scores per node.

    Attributes:
        plan: which model is scored on which samples.
        most_nodes: that are scored.
        fine_tune_steps: that a copy of the model takes on a node's training samples before it is scored.
        fine_tune_lr: of these steps; None for the optimizer's initial learning rate.
    """

    plan: ScoringPlan = field(default_factory=ScoringPlan)
    most_nodes: int = NODES
    fine_tune_steps: int = 0
    fine_tune_lr: float | None = None


def mean_validation(each: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return the mean of the nodes' validation scores. A node without any is counted in `NAME_left_out`."""
    undefined = {name: math.nan for scores in each for name in scores}
    return mean_of_defined([undefined | scores for scores in each])


class NodeScorer:
    """Scores the nodes that `local_samples` chooses among some nodes (n,).

    A node's score is NaN where it is undefined, and infinite if its model has diverged.

    Attributes:
        part: the kind of samples, see `LocalSamples`.
        nodes: (k,) those that are scored.
    """

    def __init__(self, learner: Learner, optimizer: Optimizer, settings: NodeScoring, nodes: np.ndarray) -> None:
        self._learner, self._optimizer, self._settings = learner, optimizer, settings
        self._whole = learner.whole if isinstance(learner, PersonalLearner) else learner
        batches = learner.batches
        self.part, self._samples, self._sizes = local_samples(batches.data, batches, nodes, settings.most_nodes)
        self.nodes, self._candidates = np.array(list(self._samples)), nodes

    def check(self) -> None:
        """Warn if scores come from training samples, or raise SpecError if they must not."""
        warn_of_unscored(self._whole.batches, self._candidates)
        if self.part != "train":
            return
        remedy = "write `client_holdout: 0.25` to hold out a quarter of each client's samples"
        if self._settings.plan.is_required:
            raise SpecError("is 0, and the clients of this dataset have no test samples", remedy, key="client_holdout")
        log.warning("scores: nodes are scored on samples that they train on; %s", remedy)

    def of_shared(self, theta: torch.Tensor) -> dict[str, Any]:
        """Return the `summary` of nodes that all have the server's model theta (d,)."""
        model = self._learner.with_initial(theta) if isinstance(self._learner, PersonalLearner) else theta
        if self._settings.fine_tune_steps:
            scores, each = zip(*self.each(self.with_validation, repeat(model)), strict=True)
            return mean_validation(each) | self.summary(list(scores))
        plan, validation = self._settings.plan, {}
        if plan.validation == OWN or (plan.validation == MATCHED and plan.common_model == PEERS):
            validation = mean_validation(self.each(self._validate_server_model, repeat(model)))
        if self._whole.model.messages.read_in_scoring:
            return validation | self.summary(self.each(self._of_server_model, repeat(model)))
        return validation | self.summary(self._evaluate(model, self._whole.trusted, list(self._samples.values())))

    def each(
        self, score: Callable[[torch.Tensor, int], Any], models: Iterable[torch.Tensor], nodes: np.ndarray | None = None
    ) -> list[Any]:
        """Return `score(model, node)` for some nodes, by default for all `nodes`, which a pool may compute."""
        pairs = zip((self.nodes if nodes is None else nodes).tolist(), models, strict=False)
        tasks = (Task(partial(score, model, node), [node]) for node, model in pairs)
        return list(scoring_pool(self._whole.model).map(NODE_SCORES, tasks))

    def _of_server_model(self, model: torch.Tensor, node: int) -> float:
        return self._evaluate_node(model, self._whole.trusted, node)

    def _validate_server_model(self, model: torch.Tensor, node: int) -> dict[str, Any]:
        return self._validate(model, self._whole.trusted, node)

    def _validate(self, model: torch.Tensor, trusted: list[torch.Tensor], node: int) -> dict[str, Any]:
        if node not in self._validation:
            return {}
        with self._whole.model.messages.scoring(node):
            return evaluate_validation(self._whole.model, model, self._whole.data, trusted, self._validation[node])

    def of_own(self, model: torch.Tensor, node: int) -> float:
        """Return the score of one node with its own whole model."""
        with self._whole.model.scoring_at(None):
            return self._evaluate_node(self._fine_tuned(model, node), self._own_batches(node), node)

    def with_validation(self, model: torch.Tensor, node: int) -> tuple[float, dict[str, Any]]:
        """Return `of_own`, and the same model's scores on the node's part of the validation set, if there is one."""
        if node not in self._validation:
            return self.of_own(model, node), {}
        with self._whole.model.scoring_at(None):
            model, trusted = self._fine_tuned(model, node), self._own_batches(node)
            validation = self._validate(model, trusted, node)
            return self._evaluate_node(model, trusted, node), validation

    def of_peer(self, model: torch.Tensor, node: int) -> tuple[float, dict[str, Any]]:
        """Return `with_validation`, without its validation scores if peers are validated on the whole set."""
        if self._settings.plan.validation in (OWN, MATCHED):
            return self.with_validation(model, node)
        return self.of_own(model, node), {}

    def validation_names(self, model: torch.Tensor) -> list[str]:
        """Return the names of the scores of `with_validation`, given any whole model."""
        whole, some = self._whole, list(self._validation.values())
        return list(evaluate_validation(whole.model, model, whole.data, whole.trusted, some[0])) if some else []

    @cached_property
    def _validation(self) -> dict[int, Source]:
        data = self._whole.data
        if isinstance(data, ClientData) or data.validation is None:  # Such clients lack the server's samples.
            return {}
        if self._settings.plan.validation == OWN:
            return own_validation_samples(self._whole.batches, self.nodes)
        return matched_validation_samples(data.validation, self._whole.batches, self.nodes)

    def _evaluate_node(self, model: torch.Tensor, trusted: list[torch.Tensor], node: int) -> float:
        with self._whole.model.messages.scoring(node):
            [score] = self._evaluate(model, trusted, [self._samples[node]])
        return score

    def _fine_tuned(self, model: torch.Tensor, node: int) -> torch.Tensor:
        if steps := self._settings.fine_tune_steps:
            lr = self._settings.fine_tune_lr
            scale = 1.0 if lr is None else lr / self._optimizer.lr
            return self._whole.fine_tuned(model, node, steps, self._optimizer, scale)
        return model

    def summary(self, scores: list[float]) -> dict[str, Any]:
        """Return the metrics `nodes_...` of the scores of all `nodes`."""
        return self._summary(scores, self._sizes)

    def _summary(self, scores: list[float], sizes: np.ndarray) -> dict[str, Any]:
        leading, batches, defined = self._whole.model.task.leading, self._whole.batches, ~np.isnan(scores)
        if undefined := len(scores) - int(defined.sum()):
            message = f"scores: {leading.name} is undefined at {undefined} of {len(scores)} nodes"
            warn_once(batches, "nodes", f"{message}; `nodes_mean` leaves them out, and `nodes_left_out` counts them")
        values = np.where(np.isinf(scores), np.nan, scores)[defined].tolist()
        weighted = float(np.average(values, weights=sizes[defined])) if values else math.nan
        summary = leading.spread(values or [math.nan]) | {"nodes_scored": len(values), "nodes_weighted_mean": weighted}
        left_out = warn_of_unscored(batches, self._candidates) + len(self.nodes) - len(values)
        return {**summary, "nodes_set": self.part} | ({"nodes_left_out": left_out} if left_out else {})

    def _evaluate(self, model: torch.Tensor, trusted: list[torch.Tensor], shards: list[np.ndarray]) -> list[float]:
        whole, data = self._whole, self._whole.data
        scores = evaluate_nodes(whole.model, model, data, trusted, self.part, shards, whole.batches.seed)
        if suspects := [shard for shard, score in zip(shards, scores, strict=True) if math.isnan(score)]:
            samples = (data.test if self.part == "test" else data.train).subset(np.concatenate(suspects))
            own = Dataset.from_sources(data.train, samples, data.classes, tokens=data.tokens)
            if has_diverged(evaluate(whole.model, model, own, trusted)):
                return [math.inf if math.isnan(score) else score for score in scores]
        return scores

    def _own_batches(self, node: int) -> list[torch.Tensor]:
        """Return the samples from which BatchNorm statistics of a node's own model are re-estimated: its own."""
        if not self._whole.model.reestimated:
            return []
        batches = self._whole.batches
        shard = torch.from_numpy(batches.samples[batches.starts[node] :][: batches.sizes[node]])
        own = trusted_batches(batches.data.labels.cpu()[shard], batches.seed)
        return [shard[batch] for batch in own] or self._whole.trusted

    def reestimated_statistics(self, model: torch.Tensor, node: int) -> dict[str, torch.Tensor]:
        """Return copies of the re-estimated BatchNorm statistics with which a node's own model is scored, if it is."""
        flat = self._whole.model
        if not flat.reestimated or node not in self._samples:
            return {}
        with flat.scoring_at(node), flat.messages.scoring(node):
            return self._whole.reestimate(model, self._own_batches(node))
