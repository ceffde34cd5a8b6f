"""Parts that the plain loops share."""

from typing import Any

import torch
from torch import Tensor

CLIENTS, COHORT, LOCAL_STEPS, BATCH, LR = 20, 10, 5, 32, 0.01
ROUND: dict[str, Any] = {"clients_per_round": COHORT, "local_steps": LOCAL_STEPS}
FEDERATED: dict[str, Any] = {
    "algorithm": {"fedavg": ROUND},
    "num_workers": CLIENTS,
    "model": "mnist_cnn",
    "dataset": {"noise": {"shape": [1, 28, 28]}},
    "optimizer": {"sgd": {"lr": LR, "momentum": 0.0}},
    "batch_size": BATCH,
}
INPUTS, LABELS = torch.randn(2000, 1, 28, 28), torch.randint(10, (2000,))


def batch() -> tuple[Tensor, Tensor]:
    index = torch.randint(len(LABELS), (BATCH,))
    return INPUTS[index], LABELS[index]
