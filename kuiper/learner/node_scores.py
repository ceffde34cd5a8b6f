"""All metrics of each node's model on that node's own test and validation samples."""

import logging
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import repeat
from typing import Any, TypedDict

import numpy as np
import torch

from kuiper._base.score import ATTACK_SUCCESS, SERVER
from kuiper._base.score.names import NODES_EACH, NODES_MEAN, VALIDATION
from kuiper._base.score.undefined import has_diverged, mean_over_nodes
from kuiper.data import Source
from kuiper.errors import SpecError
from kuiper.learner.evaluation.client_scores import NODE_SCORES
from kuiper.learner.evaluation.evaluate import Scored, evaluate_nodes, evaluate_samples, trusted_batches
from kuiper.learner.evaluation.local_samples import (
    NODES,
    local_samples,
    matched_validation_samples,
    own_validation_samples,
    warn_of_unscored,
)
from kuiper.learner.evaluation.personal_model import personal_weights
from kuiper.learner.evaluation.score_threads import scoring_pool
from kuiper.learner.learner import Learner
from kuiper.learner.personal import PersonalLearner
from kuiper.learner.pool.tasks import Task
from kuiper.optim import Optimizer
from kuiper.results.scoring_plan import DECLARED, MATCHED, OWN, ScoringPlan

log = logging.getLogger(__name__)
_OnSamples = Callable[[torch.Tensor, list[torch.Tensor], int], Scored]
"""(whole model, batches for BatchNorm statistics, node) -> its metrics on one kind of the node's samples."""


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


class NodeScores(TypedDict):
    """All metrics of one node's model. It is a plain dict, so that it can travel between processes.

    Attributes:
        own: on the node's test samples. NaN stands for undefined.
        validation: on its validation samples, as `validation_NAME`; empty if it has none.
        returned: the names of the metrics that come from the user's `evaluate`.
    """

    own: dict[str, float]
    validation: dict[str, float]
    returned: list[str]


def node_scores(own: Scored | None = None, validation: Scored | None = None) -> NodeScores:
    """Join the results on a node's two sets of samples. None stands for a set on which it was not scored."""
    own, validation = own or Scored({}), validation or Scored({})
    return {
        "own": {name: float(value) for name, value in own.values.items()},
        "validation": {VALIDATION + name: float(value) for name, value in validation.values.items()},
        "returned": list(own.returned),
    }


def returned_names(each: Iterable[NodeScores]) -> list[str]:
    """Return the names that `evaluate` has returned at any node."""
    return list(dict.fromkeys(name for scores in each for name in scores["returned"]))


class NodeScorer:
    """Scores the nodes that `local_samples` chooses among some nodes (n,).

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
        self._poisoning = batches.poisoning if settings.plan.tests_backdoor_at_clients else None

    def check(self) -> None:
        """Warn if scores come from training samples, or raise SpecError if they must not."""
        warn_of_unscored(self._whole.batches, self._candidates)
        if self.part != "train":
            return
        remedy = "write `client_holdout: 0.25` to hold out a quarter of each client's samples"
        if self._settings.plan.is_required:
            raise SpecError("is 0, and the clients of this dataset have no test samples", remedy, key="client_holdout")
        log.warning("scores: nodes are scored on samples that they train on; %s", remedy)

    def of_shared(self, theta: torch.Tensor) -> dict[int, NodeScores]:
        """Return the scores of nodes that all begin with the server's model theta (d,)."""
        model = self._learner.with_initial(theta) if isinstance(self._learner, PersonalLearner) else theta
        nodes, plan = self.nodes.tolist(), self._settings.plan
        if self._settings.fine_tune_steps or plan.own_models == DECLARED:
            return dict(zip(nodes, self.each(self.score, repeat(model)), strict=True))
        if self._whole.model.messages.read_in_scoring:
            own = self.each(partial(self._of_server_model, self._test), repeat(model))
        else:
            own = self._test_all(model, self._whole.trusted, nodes)
        validation = {}
        # Before clients have trained, the initial model stands for all of them, and is validated on the whole set.
        is_initial = plan.at_clients and plan.validation == MATCHED and not plan.only_evaluate
        if self._validation and not is_initial:
            validate = partial(self._of_server_model, self._validate)
            each = self.each(validate, repeat(model), np.array(list(self._validation)))
            validation = dict(zip(self._validation, each, strict=True))
        return {node: node_scores(scored, validation.get(node)) for node, scored in zip(nodes, own, strict=True)}

    def each(
        self, score: Callable[[torch.Tensor, int], Any], models: Iterable[torch.Tensor], nodes: np.ndarray | None = None
    ) -> list[Any]:
        """Return `score(model, node)` for some nodes, by default for all `nodes`, which a pool may compute."""
        pairs = zip((self.nodes if nodes is None else nodes).tolist(), models, strict=False)
        tasks = (Task(partial(score, model, node), [node]) for node, model in pairs)
        return list(scoring_pool(self._whole.model).map(NODE_SCORES, tasks))

    def score(self, model: torch.Tensor, node: int) -> NodeScores:
        """Return all metrics of a node, given the whole model that the algorithm has for it."""
        with self._own_model(model, node) as own:
            validation = self._of_own_model(self._validate, own, node) if node in self._validation else None
            return node_scores(self._of_own_model(self._test, own, node), validation)

    def primary(self, scores: NodeScores) -> float:
        """Return a node's primary metric: NaN where it is undefined, and infinite if its model has diverged."""
        value = scores["own"].get(self._whole.model.task.leading.name, math.nan)
        return math.inf if math.isnan(value) and has_diverged(scores["own"]) else value

    def summary(self, by_node: Mapping[int, NodeScores]) -> dict[str, Any]:
        """Return the metrics `nodes_...` of the scores of `nodes`. Those that have not answered may be missing."""
        answered = np.isin(self.nodes, list(by_node))
        nodes = self.nodes[answered].tolist()
        each = [by_node[node] for node in nodes]
        names = list(dict.fromkeys(name for scores in each for name in scores["own"]))
        if self._settings.plan.only_evaluate:
            names = returned_names(each)
        means = mean_over_nodes([scores["own"] for scores in each])
        summary = self._spread([self.primary(scores) for scores in each], self._sizes[answered])
        for name in names:
            prefix = "" if name == ATTACK_SUCCESS.name else NODES_MEAN
            summary |= {prefix + key: means[key] for key in (name, f"{name}_left_out") if key in means}
        values = {name: [scores["own"].get(name, math.nan) for scores in each] for name in names}
        if (leading := self._whole.model.task.leading.name) not in names:
            values[f"{SERVER}_{leading}"] = [scores["own"].get(leading, math.nan) for scores in each]
        return summary | {NODES_EACH: {"nodes": nodes, "scores": values}}

    def _spread(self, scores: list[float], sizes: np.ndarray) -> dict[str, Any]:
        leading, batches, defined = self._whole.model.task.leading, self._whole.batches, ~np.isnan(scores)
        values = np.where(np.isinf(scores), np.nan, scores)[defined].tolist()
        weighted = float(np.average(values, weights=sizes[defined])) if values else math.nan
        summary = leading.spread(values or [math.nan]) | {"nodes_scored": len(values), "nodes_weighted_mean": weighted}
        left_out = warn_of_unscored(batches, self._candidates) + len(self.nodes) - len(values)
        return {**summary, "nodes_set": self.part} | ({"nodes_left_out": left_out} if left_out else {})

    @contextmanager
    def _own_model(self, model: torch.Tensor, node: int) -> Iterator[torch.Tensor]:
        """Yield the weights with which a node is scored, after any `personal_model` and fine-tuning."""
        whole, steps, lr = self._whole, self._settings.fine_tune_steps, self._settings.fine_tune_lr
        personal = personal_weights(whole.model, model, node, whole.batches, whole.trusted, keeps_statistics=not steps)
        with whole.model.scoring_at(None), personal as own:
            scale = 1.0 if lr is None else lr / self._optimizer.lr
            yield whole.fine_tuned(own, node, steps, self._optimizer, scale) if steps else own

    def _of_server_model(self, on_samples: _OnSamples, model: torch.Tensor, node: int) -> Scored:
        with self._whole.model.messages.scoring(node):
            return on_samples(model, self._whole.trusted, node)

    def _of_own_model(self, on_samples: _OnSamples, model: torch.Tensor, node: int) -> Scored:
        """Score a node's model with its own BatchNorm statistics. The server's model keeps those of the server."""
        scored, plan = on_samples(model, self._own_batches(node), node), self._settings.plan
        of_server = scored.values.keys() - scored.returned if plan.only_evaluate and plan.at_clients else ()
        if not (of_server and self._whole.model.reestimated):
            return scored
        returned = {name: scored.values[name] for name in scored.returned}
        return Scored(on_samples(model, self._whole.trusted, node).values | returned, scored.returned)

    def _test(self, model: torch.Tensor, trusted: list[torch.Tensor], node: int) -> Scored:
        return self._test_all(model, trusted, [node])[0]

    def _test_all(self, model: torch.Tensor, trusted: list[torch.Tensor], nodes: list[int]) -> list[Scored]:
        whole, shards = self._whole, [self._samples[node] for node in nodes]
        return evaluate_nodes(
            whole.model, model, whole.data, trusted, self.part, shards, whole.batches.seed, self._poisoning
        )

    def _validate(self, model: torch.Tensor, trusted: list[torch.Tensor], node: int) -> Scored:
        return evaluate_samples(
            self._whole.model, model, self._whole.data, trusted, self._validation[node], self._poisoning
        )

    @cached_property
    def _validation(self) -> dict[int, Source]:
        """The validation samples of each node that has some; empty if one model is validated on the whole set."""
        kind, data, batches = self._settings.plan.validation, self._whole.data, self._whole.batches
        if data.validation is None or kind not in (OWN, MATCHED):
            return {}
        if kind == OWN:
            return own_validation_samples(batches, self.nodes)
        return matched_validation_samples(data.validation, batches, self.nodes)

    def _own_batches(self, node: int) -> list[torch.Tensor]:
        """Return the samples from which BatchNorm statistics of a node's own model are re-estimated: its own."""
        if not self._whole.model.reestimated:
            return []
        batches = self._whole.batches
        shard = torch.from_numpy(batches.shard(node))
        own = trusted_batches(batches.data.labels.cpu()[shard], batches.seed)
        return [shard[batch] for batch in own] or self._whole.trusted

    def reestimated_statistics(self, model: torch.Tensor, node: int) -> dict[str, torch.Tensor]:
        """Return copies of the re-estimated BatchNorm statistics with which a node's own model is scored, if it is."""
        flat = self._whole.model
        if not flat.reestimated or node not in self._samples:
            return {}
        with flat.scoring_at(node), flat.messages.scoring(node):
            return self._whole.reestimate(model, self._own_batches(node))
