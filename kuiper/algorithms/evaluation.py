"""Evaluation of one model, or of the models of several peers or servers."""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch

from kuiper._base.memory import buffers
from kuiper._base.memory.pieces import is_large, spans
from kuiper._base.score import PEERS
from kuiper._base.score.names import NODES_EACH, VALIDATION
from kuiper._base.score.undefined import mean_of_defined, mean_over_nodes
from kuiper.aggregation.sums import ordered_mean
from kuiper.algorithms.parts import JobParts
from kuiper.data.silos import ClientData
from kuiper.learner.client_scorer import ClientScorer
from kuiper.learner.evaluation.evaluate import evaluate_samples
from kuiper.learner.node_scores import NodeScorer, NodeScores, node_scores, returned_names
from kuiper.results.caveats import NEGATIVE_VARIANCE, OTHER_MODEL
from kuiper.results.scoring_plan import TRAINING


@dataclass(frozen=True)
class Evaluator:
    """Scores models, records the scores, and saves the trained model."""

    job: JobParts

    @property
    def server_scores(self) -> Mapping[str, float]:
        """See `OwnServer.scores`, which changes in every round."""
        return self.job.own_server.scores if self.job.own_server else {}

    def evaluate(self, clock: float, step: int, theta: torch.Tensor, peers: Sequence[int] = ()) -> None:
        """Record the scores of the server's model theta (d,), or their mean over `peers` that each score it."""
        learner, recorder = self.job.learner, self.job.recorder
        with recorder.phase("evaluate"), learner.scoring_server():
            buffers.release()
            self.observe(step, theta[None])
            each = []
            if peers and not isinstance(learner.data, ClientData):  # Such data has no common test set.
                each = [learner.evaluate_own(theta, node) for node in peers]
            scores = mean_of_defined(each) if each else learner.evaluate(theta)
            scores |= self.scores_of_nodes(theta, [one[learner.model.task.leading.name] for one in each or [scores]])
            if not step and self.job.node_scoring.plan.only_evaluate and NODES_EACH not in scores:
                self._note_returned_on_test_set(theta)
        scores |= self.server_scores
        recorder.evaluation(step, clock=clock, **scores, digest=digest(theta))
        self.save_model(step, theta, scores, "the server")

    def evaluate_models(
        self,
        clock: float,
        step: int,
        models: torch.Tensor,
        nodes: np.ndarray | None = None,
        peers: Mapping[str, Sequence[float]] | None = None,
        owners: Any = None,
        reported: Sequence[Mapping[str, Any]] = (),
    ) -> None:
        """Record the mean scores of honest models (m, d), the best and the worst leading one, and their spread.

        Args:
            nodes: (m,) ids of the servers that hold them, whose scores are recorded each; None for peers.
            peers: what is recorded of each peer beside its score and its distance from the mean model.
            owners: (m,) ids of the peers, if `peers` does not give them.
            reported: the results of `PeerCode.scores`, if the peers have scored their models themselves.
        """
        learner, recorder = self.job.learner, self.job.recorder
        with recorder.phase("evaluate"):
            buffers.release()
            mean = ordered_mean(models) if len(models) > 1 else models[0]
            known = {index: scores["test"] for index, scores in enumerate(reported) if "test" in scores}
            scored = [*models, mean] if len(models) > 1 else [mean]
            rest = iter(learner.evaluate_all(model for index, model in enumerate(scored) if index not in known))
            each = [known.get(index) or next(rest) for index in range(len(scored))]
            each, average = each[: len(models)], each[-1]
            self.observe(step, models)
            squares = squared_distances_from_mean(models[:, : learner.parameters])
            leading = learner.model.task.leading
            values = [score[leading.name] for score in each]
            worst, owners = leading.worst(values), peers.get("nodes") if peers else owners
            if (scorer := self.scorer_of_peers(owners)) is None:
                of_nodes = self.scores_of_nodes(models[0], values)
            else:
                by_node = self._scores_of_peers(scorer, list(map(int, owners)), models, reported)
                of_nodes = self.summarize(scorer, by_node)
                if self.job.node_scoring.plan.client_mean:
                    own = {node: scorer.primary(scores) for node, scores in by_node.items()}
                    values = [np.nan if np.isinf(own.get(node, np.nan)) else own.get(node, np.nan) for node in owners]
                    worst = of_nodes["nodes_worst"]
        scores = mean_of_defined(each) | of_nodes
        servers: dict[str, Any] = (
            {}
            if nodes is None
            else {"best": leading.best(values), "servers": dict(zip(map(str, nodes), values, strict=True))}
        )
        if peers is not None:
            servers = {"peers": {**peers, "score": values, "distance": squares.sqrt().tolist()}}
        recorder.evaluation(
            step,
            clock=clock,
            **scores,
            worst=worst,
            average_model=average[leading.name],
            consensus_distance=float(squares.mean()),
            **servers,
            digest=digest(models),
        )
        if nodes is not None:
            self.save_model(step, models[0], each[0], f"server {nodes[0]}, the first honest one", of_nodes)
        else:
            source = f"the mean of {len(models)} honest peers" if len(models) > 1 else "a peer"
            self.save_model(step, mean, average, source, of_nodes)

    def observe(self, step: int, models: torch.Tensor) -> None:
        """Record if the scored models (m, d) still have their initial parameters, or have a negative variance."""
        learner, recorder = self.job.learner, self.job.recorder
        if learner.parameters:
            recorder.weight_changes.observe(step, map(digest, models[:, : learner.parameters]))
        if name := learner.negative_variance(models):
            text = (
                f"{name} was below zero at the evaluation of step {step}, and was scored as 0. Noise, attacks and "
                "compression can cause this; `buffers: reestimate` avoids it"
            )
            recorder.set_caveats({NEGATIVE_VARIANCE: text})

    def scores_of_nodes(self, theta: torch.Tensor, values: list[float]) -> dict[str, Any]:
        """Return the spread of the leading score over honest nodes, if the job asks for it.

        Args:
            theta: (d,) the model that all nodes have, which is scored on the samples of each.
            values: of the nodes' own models on the test set, where each has its own.
        """
        if not self.job.scores_nodes:
            return {}
        if not self.job.own_models or self._scores_own_samples:
            scorer = self.node_scorer()
            return self.summarize(scorer, scorer.of_shared(theta))
        return {**self.job.learner.model.task.leading.spread(values), "nodes_set": "test"}

    def summarize(self, scorer: NodeScorer, by_node: Mapping[int, NodeScores]) -> dict[str, Any]:
        """Return the mean validation scores of some nodes, and the metrics `nodes_...` if the job records them."""
        validation = mean_over_nodes([scores["validation"] for scores in by_node.values()])
        measured = [name for scores in by_node.values() for name in scores["own"]]
        self._note_returned(returned_names(by_node.values()), measured)
        return validation | (scorer.summary(by_node) if self.job.scores_nodes else {})

    def _note_returned_on_test_set(self, theta: torch.Tensor) -> None:
        """Do `_note_returned` in a job that scores no node on samples of its own."""
        learner = self.job.learner
        if not isinstance(learner.data, ClientData):
            scored = evaluate_samples(learner.model, theta, learner.data, learner.trusted, learner.data.test)
            self._note_returned(scored.returned, scored.values)

    def _note_returned(self, returned: Sequence[str], measured: Iterable[str]) -> None:
        """Record which metrics describe the clients' models, if only `evaluate` has those, and warn of the others."""
        plan, recorder = self.job.node_scoring.plan, self.job.recorder
        if not (plan.only_evaluate and returned):
            return
        leading = self.job.learner.model.task.leading
        if plan.common_model != PEERS and not plan.server_metric:
            recorder.set_primary_metric(plan.primary(leading).with_returned(returned))
        deciding = [leading.name, *(name.removeprefix(VALIDATION) for name in self.job.ending.watched)]
        # A study can tune by any validation metric, also after the run. A peer's module is at least its own.
        may_tune = plan.validation and plan.common_model != PEERS
        others = [name for name in measured if name in deciding or (may_tune and name != "top_5")]
        recorder.set_caveats({OTHER_MODEL: plan.caveat(returned, [name for name in others if name not in returned])})

    @property
    def _scores_own_samples(self) -> bool:
        """True if a peer is scored on its held-out samples or on its own test set, and not on the common one."""
        return self.job.scores_nodes and self.job.node_scoring.plan.client_samples != TRAINING

    def scorer_of_peers(self, owners: Any) -> NodeScorer | None:
        """Return the scorer of the peers with these ids; None unless they are scored on samples of their own."""
        is_wanted = owners is not None and self.job.own_models and self._scores_own_samples
        return self.node_scorer(np.array(list(map(int, owners)))) if is_wanted else None

    def _scores_of_peers(
        self, scorer: NodeScorer, owners: list[int], models: torch.Tensor, reported: Sequence[Mapping[str, Any]]
    ) -> dict[int, NodeScores]:
        """Return the metrics of each scored peer's model on its own samples."""
        known = {node: scores["own"] for node, scores in zip(owners, reported, strict=False) if "own" in scores}
        if not (reported and self.job.learner.model.messages.read_in_scoring):  # Else only the peers can score.
            rest = [node for node in scorer.nodes.tolist() if node not in known]
            each = scorer.each(scorer.score, (models[owners.index(node)] for node in rest), np.array(rest, np.int64))
            known |= zip(rest, each, strict=True)
        return known | {node: node_scores() for node in scorer.nodes.tolist() if node not in known}

    def node_scorer(self, nodes: np.ndarray | None = None) -> NodeScorer:
        """Return the scorer of some nodes, by default of all honest ones."""
        nodes = np.setdiff1d(self.job.nodes, self.job.byzantine) if nodes is None else nodes
        scorer = ClientScorer if isinstance(self.job.learner.data, ClientData) else NodeScorer
        return scorer(self.job.learner, self.job.optimizer, self.job.node_scoring, nodes)

    def is_final(self, step: int) -> bool:
        """Return True if the run is finished after a step, which it is not at a pause."""
        return step == (self.job.ending.stopped or self.job.steps)

    def save_model(
        self,
        step: int,
        theta: torch.Tensor,
        scores: Mapping[str, Any],
        source: str,
        of_nodes: Mapping[str, Any] | None = None,
    ) -> None:
        """Write the model theta (d,) of an evaluation, if the job keeps it. See `ModelWriter.offer`."""
        learner, saved = self.job.learner, self.job.saved
        with self.job.recorder.phase("evaluate"):
            saved._provisional = self.job.ending._is_extra(step) and self.job.checkpoints.keeps_last()
            saved.offer(
                step,
                self.is_final(step),
                scores,
                source,
                lambda: learner.state(theta, saved.saves),
                buffers=lambda: learner.non_persistent_buffers(),
                of_nodes=of_nodes,
                primary=self.job.recorder.primary_metric,
            )


def digest(models: torch.Tensor) -> str:
    """Return a short hash of the bits of one model (d,) or several (m, d)."""
    hashed = hashlib.sha256()
    for part in [models] if models.is_contiguous() else torch.atleast_2d(models):
        hashed.update(part.detach().cpu().contiguous().numpy().data)
    return hashed.hexdigest()[:16]


def squared_distances_from_mean(models: torch.Tensor) -> torch.Tensor:
    """Return the squared distance (m,) float64 of each model (m, d) from their mean."""
    count, width = models.shape
    squares = models.new_zeros(count, dtype=torch.float64)
    rows = count if models.is_cpu else 16 * count  # On a GPU, whole pieces in float64 would take half a gigabyte.
    for span in spans(width, models, rows) if is_large(width) else [slice(width)]:
        squares += ((models[:, span] - models[:, span].double().mean(0)) ** 2).sum(1)
    return squares
