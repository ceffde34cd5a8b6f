"""Print the times at which rounds of the project's CNN end, in a PyTorch loop or in Flower.

python -m evals.speed.ordinary.rounds {plain,tuned,flower,flower_one_cpu} ROUNDS
"""

import os
import sys
import time
from functools import cache
from typing import Any
from unittest.mock import patch

import torch
from torch.nn import functional

from evals.speed.ordinary import loops
from kuiper.models._torchvision import import_torchvision

NO_TELEMETRY = {"FLWR_TELEMETRY_ENABLED": "0", "FLWR_DISABLE_UPDATE_CHECK": "1", "RAY_USAGE_STATS_ENABLED": "0"}


@cache
def project() -> tuple[Any, Any, Any]:
    """Return a function that builds the model, and the two sets, which each of Flower's actors loads once."""
    import_torchvision()
    from evals.speed.ordinary import project as module

    return module.Cnn, *module.mnist()


def loop(kind: str, rounds: int) -> list[float]:
    build, train, test = project()
    one_round, ends = loops.fedavg(build(), train, test, getattr(loops, kind)), []
    for _ in range(rounds):
        one_round()
        ends.append(time.time())
    return ends


def client(weights: dict[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    build, train, _ = project()
    model = build()
    model.load_state_dict(weights)
    optimizer = torch.optim.SGD(model.parameters(), loops.LR)
    for indices in torch.randint(len(train), (loops.STEPS, loops.BATCH)):
        optimizer.zero_grad()
        inputs, targets = loops.plain(train)(indices)
        functional.cross_entropy(model(inputs), targets).backward()
        optimizer.step()
    return dict(model.state_dict())


def start_ray() -> None:
    """Start Ray so that it contacts no other host. Call this before importing Flower, which reads the variables then.

    Even without usage statistics, Ray's API server queries cloud metadata addresses and reports that the statistics are
    off. Flower does not need that server. Without cluster support, Ray uses the loopback address.
    """
    os.environ.update(NO_TELEMETRY, RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0")
    import ray

    with patch("ray._private.services.start_api_server", return_value=("", None)):
        ray.init(address="local", include_dashboard=False)


def flower(rounds: int, settings: dict[str, Any]) -> list[float]:
    start_ray()  # else Flower's first round may begin before Ray runs
    from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
    from flwr.clientapp import ClientApp
    from flwr.serverapp import Grid, ServerApp
    from flwr.serverapp.strategy import FedAvg
    from flwr.simulation import run_simulation

    from evals.speed.ordinary import rounds as importable  # so that actors keep its cache between calls

    (build, _, test), client_app, server_app, ends = project(), ClientApp(), ServerApp(), []
    model, train_client = build(), importable.client

    @client_app.train()
    def train(message: Message, context: Context) -> Message:
        weights = ArrayRecord(train_client(message.content["arrays"].to_torch_state_dict()))
        return Message(RecordDict({"arrays": weights, "metrics": MetricRecord({"num-examples": 1})}), reply_to=message)

    def evaluate(step: int, arrays: ArrayRecord) -> MetricRecord:
        model.load_state_dict(arrays.to_torch_state_dict())
        loss = loops.evaluate(model, test, loops.plain(test)) if step else 0.0
        ends.append(time.time())
        return MetricRecord({"loss": loss})

    @server_app.main()
    def main(grid: Grid, context: Context) -> None:
        strategy = FedAvg(fraction_evaluate=0.0, min_available_nodes=loops.CLIENTS)
        strategy.start(grid, ArrayRecord(model.state_dict()), rounds, evaluate_fn=evaluate)

    run_simulation(server_app, client_app, loops.CLIENTS, **settings)
    return ends


def main() -> None:
    kind, rounds = sys.argv[1], int(sys.argv[2])
    out = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    if kind == "tuned":
        torch.set_num_threads(1)
    one_cpu = {"backend_config": {"client_resources": {"num_cpus": 1, "num_gpus": 0.0}}}
    settings = one_cpu if "one" in kind else {}
    ends = flower(rounds, settings) if "flower" in kind else loop(kind, rounds)
    print(ends, file=out, flush=True)


if __name__ == "__main__":
    main()
