"""Scores of a model on the clients' own data, each computed in the process that holds that data."""

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
import torch

from kuiper._base.score.undefined import mean_over_nodes
from kuiper.data import Dataset
from kuiper.data.silos import ClientData
from kuiper.learner.batches import Batches
from kuiper.learner.evaluation.local_samples import local_samples, warn_of_unscored
from kuiper.learner.pool.tasks import Runner, Task

NODE_SCORES = "scores of nodes"
Scores = dict[str, Any]


def scored_set(data: ClientData, client: int) -> Dataset:
    """Return a dataset whose test set is a hosted client's held-out samples, else its test set or its training set."""
    own = data.silos.of(client)
    test = (
        own.test
        if data.held_out is None
        else own.train_as_test.subset(data.held_out[client] - data.silos.bounds[client])
    )
    return Dataset.from_sources(own.train, test, data.classes, tokens=data.tokens, names=data.names)


def mean_over_clients(
    evaluate: Callable[[torch.Tensor, int], Scores],
    theta: torch.Tensor,
    data: ClientData,
    batches: Batches,
    pool: Runner,
) -> Scores:
    """Return the unweighted mean of each score of theta (d,) over the honest clients; confusion matrices are added.

    A score that is undefined at a client, such as the AUC of one class, is the mean over the other clients.
    `NAME_left_out` counts such clients, and `clients_left_out` those that were not scored at all.
    """
    honest = np.setdiff1d(np.arange(len(batches.sizes)), batches.adversary.byzantine)
    clients = list(local_samples(data, batches, honest, len(honest)).indices)
    warn_of_unscored(batches, honest)
    if data.silos.ask is None:
        each = list(pool.map(NODE_SCORES, [Task(partial(evaluate, theta, client), [client]) for client in clients]))
    else:
        each = list(data.silos.ask(theta, clients, False).values())
    mean = {name: np.array(one) if isinstance(one, list) else one for name, one in mean_over_nodes(each).items()}
    if "confusion" in mean:
        mean["confusion"] = np.sum([scores["confusion"] for scores in each], 0)
    return mean | ({"clients_left_out": len(honest) - len(each)} if len(each) < len(honest) else {})
