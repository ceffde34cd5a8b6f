"""The server of a federated job as a client of its own root data."""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import replace

import numpy as np
import torch

from kuiper.algorithms.federated.clients import Clients
from kuiper.algorithms.root import ROOT_NODE
from kuiper.errors import SpecError
from kuiper.learner import Learner
from kuiper.optim import State


class RootClient:
    """Trains with the method's own `train`, for the median number of local steps of the clients.

    Args:
        method: the algorithm of the job.
        learner: holds the root data.
        message: returns what the server sends to clients, from its model and state.

    Raises:
        SpecError: the method's clients keep state between rounds.
    """

    def __init__(
        self, method: Clients, learner: Learner, message: Callable[[torch.Tensor, State], torch.Tensor]
    ) -> None:
        if method.job.learner.private or method.keeps_optimizer_state or method.client_state(0):
            raise SpecError(
                "it needs an update from root data, and the server cannot train as this algorithm's "
                "clients do, because they keep state or private tensors",
                "choose another aggregator, or an algorithm such as fedavg",
                key="aggregator",
            )
        self.state: State = {}
        self._message = message
        self._client = copy.copy(method)
        self._client.job = replace(method.job, learner=learner)
        self._client.steps_of = np.ceil(np.median(method.steps_of, keepdims=True)).astype(np.int64)

    def row(self, step: int, theta: torch.Tensor, server_state: State) -> torch.Tensor:
        """Return the update (d,) of a round from the model theta (d,)."""
        return self._client.train(self._message(theta, server_state), ROOT_NODE, step, {})[0][0]
