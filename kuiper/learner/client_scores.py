"""Scores of a model on the clients' own data, each computed in the process that holds that data."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import torch

from kuiper.data import Dataset
from kuiper.data.silos import ClientData
from kuiper.learner.batches import Batches
from kuiper.learner.local_samples import local_samples

Scores = dict[str, Any]


def scored_set(data: ClientData, client: int) -> Dataset:
    """Return a dataset whose test set is a hosted client's held-out samples, else its test set or its training set."""
    own = data.silos.of(client)
    test = own.test if data.held_out is None else own.train.subset(data.held_out[client] - data.silos.bounds[client])
    return Dataset.from_sources(own.train, test, data.classes, tokens=data.tokens, names=data.names)


def mean_over_clients(
    evaluate: Callable[[torch.Tensor, Dataset], Scores], theta: torch.Tensor, data: ClientData, batches: Batches
) -> Scores:
    """Return the unweighted mean of each score of theta (d,) over the honest clients; confusion matrices are added.

    A score that is undefined at a client, such as the AUC of one class, is the mean over the other clients.
    """
    honest = np.setdiff1d(np.arange(len(batches.sizes)), batches.adversary.byzantine)
    clients = list(local_samples(data, batches, honest, len(honest)).indices)
    if data.silos.ask is None:
        each = [evaluate(theta, scored_set(data, client)) for client in clients]
    else:
        each = list(data.silos.ask(theta, clients, False).values())
    diverged = any(np.isnan(scores.get("loss", 0.0)) for scores in each)
    mean: Scores = {}
    for name in dict.fromkeys(name for scores in each for name in scores):
        values = np.array([scores[name] for scores in each if name in scores])
        counted = ~np.isnan(values) | diverged
        with np.errstate(invalid="ignore"):
            value = values.sum(0) if name == "confusion" else values.sum(0, where=counted) / counted.sum(0)
        mean[name] = value if value.ndim else float(value)
    return mean
