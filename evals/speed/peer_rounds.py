"""Rounds of FedAvg in pfl or Flower, told when to begin as bare.py is:

PEER_PYTHON -m evals.speed.peer_rounds {pfl,flower} {mlp,cnn} CLIENTS PER_ROUND SAMPLES BATCH PROCESSES
"""

import os
import sys
import traceback
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import torch
from torch.nn import functional

from evals.speed.bare import LR, network

ROUNDS = 100_000
NO_TELEMETRY = {"FLWR_TELEMETRY_ENABLED": "0", "FLWR_DISABLE_UPDATE_CHECK": "1", "RAY_USAGE_STATS_ENABLED": "0"}
Turn = Callable[[], None]


def samples_of(client: int, samples: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the noise that a client trains on: no peer is timed while it reads files."""
    draws = torch.Generator().manual_seed(client)
    return torch.randn(samples, 1, 28, 28, generator=draws), torch.randint(10, (samples,), generator=draws)


def pfl(kind: str, clients: int, per_round: int, samples: int, batch: int, processes: int, turn: Turn) -> None:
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


def start_ray(**settings: Any) -> None:
    """Start Ray so that it contacts no other host. Call this before importing Flower, which reads the variables then.

    Even without usage statistics, Ray's API server queries cloud metadata addresses and reports that the statistics are
    off. Flower does not need that server. Without cluster support, Ray uses the loopback address.
    """
    os.environ.update(NO_TELEMETRY, RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0")
    import ray

    with patch("ray._private.services.start_api_server", return_value=("", None)):
        ray.init(address="local", include_dashboard=False, **settings)


def flower(kind: str, clients: int, per_round: int, samples: int, batch: int, processes: int, turn: Turn) -> None:
    """Ray's actors train, one on each core; it is started first, because Flower's first round begins before it runs."""
    start_ray(num_cpus=processes)
    from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
    from flwr.clientapp import ClientApp
    from flwr.serverapp import Grid, ServerApp
    from flwr.serverapp.strategy import FedAvg
    from flwr.simulation import run_simulation

    torch.set_num_threads(1)
    client_app, server_app = ClientApp(), ServerApp()

    @client_app.train()
    def train(message: Message, context: Context) -> Message:
        torch.set_num_threads(1)
        module = network(kind)
        module.load_state_dict(message.content["arrays"].to_torch_state_dict())
        x, y = samples_of(int(context.node_config["partition-id"]), samples)
        optimizer = torch.optim.SGD(module.parameters(), LR)
        for index in torch.randperm(samples).split(batch):
            optimizer.zero_grad()
            functional.cross_entropy(module(x[index]), y[index]).backward()
            optimizer.step()
        answer = {"arrays": ArrayRecord(module.state_dict()), "metrics": MetricRecord({"num-examples": samples})}
        return Message(content=RecordDict(answer), reply_to=message)

    class Turns(FedAvg):
        def configure_train(self, *of: Any) -> Any:
            turn()
            return super().configure_train(*of)

    @server_app.main()
    def main(grid: Grid, context: Context) -> None:
        strategy = Turns(per_round / clients, 0.0, min_train_nodes=per_round, min_available_nodes=clients)
        strategy.start(grid=grid, initial_arrays=ArrayRecord(network(kind).state_dict()), num_rounds=ROUNDS)

    resources = {"client_resources": {"num_cpus": 1, "num_gpus": 0.0}}
    run_simulation(server_app, client_app, clients, backend_config=resources)


def main() -> None:
    peer, kind, *numbers = sys.argv[1:]
    out = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # what the peers print is no turn

    def turn() -> None:
        print("done", file=out)
        if not sys.stdin.readline():
            os._exit(0)

    try:
        {"pfl": pfl, "flower": flower}[peer](kind, *map(int, numbers), turn)
    except Exception:
        traceback.print_exc()
        os._exit(1)  # threads of Ray would keep a failed process alive


if __name__ == "__main__":
    main()
