"""Rounds of FedAvg in pfl, told when to begin as bare.py is:

PEER_PYTHON -m evals.speed.peer_rounds {mlp,cnn,shufflenet} CLIENTS PER_ROUND SAMPLES BATCH
"""

import asyncio
import os
import sys
from collections.abc import Callable
from typing import Any

import torch
from torch.nn import functional

from evals.speed.bare import LR, network

ROUNDS = 100_000
Turn = Callable[[], None]


def samples_of(client: int, samples: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the noise that a client trains on: no peer is timed while it reads files."""
    draws = torch.Generator().manual_seed(client)
    return torch.randn(samples, 1, 28, 28, generator=draws), torch.randint(10, (samples,), generator=draws)


def pfl(kind: str, clients: int, per_round: int, samples: int, batch: int, turn: Turn) -> None:
    """One process, with PyTorch's default threads: others need Horovod or torchrun."""
    from pfl.aggregate.simulate import SimulatedBackend
    from pfl.algorithm.base import NNAlgorithmParams
    from pfl.algorithm.federated_averaging import FederatedAveraging
    from pfl.callback.base import TrainingProcessCallback
    from pfl.data.dataset import Dataset
    from pfl.data.federated_dataset import FederatedDataset
    from pfl.data.sampling import get_user_sampler
    from pfl.hyperparam import NNEvalHyperParams, NNTrainHyperParams
    from pfl.metrics import Metrics
    from pfl.model.pytorch import PyTorchModel

    class Turns(TrainingProcessCallback):
        def on_train_begin(self, *, model: Any) -> Metrics:
            turn()
            return Metrics()

        def after_central_iteration(self, *_: Any, **__: Any) -> tuple[bool, Metrics]:
            turn()
            return False, Metrics()

    asyncio.set_event_loop(asyncio.new_event_loop())  # pfl expects one, and Python 3.14 no longer creates it.
    module = network(kind)
    module.loss = lambda x, y: functional.cross_entropy(module(x), y)
    module.metrics = lambda x, y: {}
    held = [samples_of(client, samples) for client in range(clients)]
    data = FederatedDataset(lambda user: Dataset(held[user]), get_user_sampler("random", range(clients)))
    FederatedAveraging().run(
        algorithm_params=NNAlgorithmParams(ROUNDS, ROUNDS, per_round, None),
        backend=SimulatedBackend(training_data=data, val_data=None),
        model=PyTorchModel(module, torch.optim.SGD, torch.optim.SGD(module.parameters(), 1.0)),
        model_train_params=NNTrainHyperParams(local_batch_size=batch, local_num_epochs=1, local_learning_rate=LR),
        model_eval_params=NNEvalHyperParams(local_batch_size=None),
        callbacks=[Turns()],
    )


def main() -> None:
    kind, *numbers = sys.argv[1:]
    out = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # what pfl prints is no turn

    def turn() -> None:
        print("done", file=out)
        if not sys.stdin.readline():
            os._exit(0)

    pfl(kind, *map(int, numbers), turn)


if __name__ == "__main__":
    main()
