"""The primary metric of one model at each node."""

import numpy as np
from torch import Tensor

from kuiper.learner import Learner
from kuiper.learner.node_scores import NodeScorer, NodeScoring
from kuiper.optim import SGD


def scores_at(learner: Learner, theta: Tensor, nodes: np.ndarray) -> tuple[str, list[float]]:
    """Return the kind of samples on which the nodes are scored, and the score of each."""
    scorer = NodeScorer(learner, SGD(), NodeScoring(), nodes)
    return scorer.part, [scores["own"][learner.model.task.leading.name] for scores in scorer.of_shared(theta).values()]
