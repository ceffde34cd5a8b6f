"""Federated algorithms that correct the drift of clients towards their own optimum by a variate at each client.

Statistics of BatchNorm behind the parameters are not corrected.
"""

from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.parts import JobParts
from kuiper.optim import State


class ControlVariates(FedAvg):
    """Federated averaging with a variate at each client, and the mean of all variates at the server.

    A variate is a vector as long as the parameters, and is lost with the process that hosts its client. Another
    process, or the next attempt of the same one, takes over the client with a variate of zeros. The server cannot know
    what its mean has lost, and a mean that is not that of the variates pulls the model away from the optimum. So in the
    next round the mean and all variates begin again with zeros. The server sends the round in which they last did, 0
    for the start of the job, and an older variate counts as zeros. A job that has lost a process and is resumed begins
    again with zeros too.
    """

    _against_repeats = "the mean of the control variates must count each client once"

    def __init__(self, job: JobParts, **base: Any) -> None:
        super().__init__(job, **base)
        self.losses = 0

    def server_state(self) -> State:
        return {"variate": self.job.theta.new_zeros(self.job.learner.parameters), "begun": self.job.theta.new_zeros(1)}

    def client_state(self, clients: int) -> State:
        return {name: each.new_zeros(clients, len(each)) for name, each in self.server_state().items()}

    def renewed(self, step: int, losses: np.ndarray, state: State) -> State:
        before, self.losses = self.losses, int(losses.sum())
        resumed = step == self.job.checkpoints.step + 1 and bool(state["begun"])
        if self.losses == before and not resumed:
            return {}
        return {"variate": torch.zeros_like(state["variate"]), "begun": torch.full_like(state["begun"], step)}

    def message(self, theta: torch.Tensor, state: State) -> torch.Tensor:
        return torch.cat([theta, state["begun"]])

    def current(self, row: torch.Tensor, own: State) -> tuple[torch.Tensor, torch.Tensor]:
        """Return what the server sent before the round of the variates, and the variates (k, parameters) of clients."""
        row, begun = row[:-1], row[-1:]
        own["variate"][own["begun"][:, 0] < begun] = 0.0
        own["begun"][:] = begun
        return row, own["variate"]
