"""Scores per node, where each client's data stays in its own process."""

from itertools import repeat
from typing import Any, cast

import numpy as np
import torch

from kuiper.data.silos import ClientData
from kuiper.learner.evaluation.client_scores import scored_set
from kuiper.learner.evaluation.evaluate import evaluate_samples
from kuiper.learner.node_scores import NodeScorer, NodeScores, node_scores
from kuiper.learner.personal import PersonalLearner


class ClientScorer(NodeScorer):
    """A `NodeScorer` that leaves fine-tuning and scoring to the process that hosts a client."""

    def of_shared(self, theta: torch.Tensor) -> dict[int, NodeScores]:
        model = self._learner.with_initial(theta) if isinstance(self._learner, PersonalLearner) else theta
        return self._ask(model, self.nodes.tolist())

    def score(self, model: torch.Tensor, node: int) -> NodeScores:
        return self._ask(model, [node]).get(node, node_scores())

    def answer(self, model: torch.Tensor, clients: list[int], fine_tuned: bool) -> dict[int, Any]:
        """Score a whole model at clients of this process: as their `NodeScores`, or else as it is."""
        scores = self.each(
            self._score_here if fine_tuned else self._whole.evaluate_client, repeat(model), np.array(clients)
        )
        return dict(zip(clients, scores, strict=True))

    def _score_here(self, model: torch.Tensor, client: int) -> NodeScores:
        whole = self._whole
        data = scored_set(cast(ClientData, whole.data), client)
        with self._own_model(model, client) as own:
            return node_scores(evaluate_samples(whole.model, own, data, whole.trusted, data.test, self._poisoning))

    def _ask(self, model: torch.Tensor, clients: list[int]) -> dict[int, Any]:
        ask = cast(ClientData, self._whole.data).silos.ask or self.answer
        return ask(model, clients, True)
