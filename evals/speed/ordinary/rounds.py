"""Print the times at which rounds of the project's CNN end, in a PyTorch loop or in Flower.

python -m evals.speed.ordinary.rounds {plain,tuned,flower,flower_one_cpu} ROUNDS
"""

from __future__ import annotations

import os
import sys
import time
from functools import cache
from typing import Any

import torch

from evals.speed.ordinary import loops
from evals.speed.peer_rounds import NO_TELEMETRY
from kuiper.models._torchvision import import_torchvision


@cache
def project() -> tuple[Any, Any, Any]:
    """Return the project and its two sets, which each of Flower's actors loads once."""
    import_torchvision()
    from evals.speed.ordinary import project as module

    return module, *module.mnist()


def loop(kind: str, rounds: int) -> list[float]:
    module, train, test = project()
    one_round, ends = loops.fedavg(module.Cnn(), train, test, getattr(loops, kind)), []
    for _ in range(rounds):
        one_round()
        ends.append(time.time())
    return ends


def client(weights: dict[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    module, train, _ = project()
    model = module.Cnn()
    model.load_state_dict(weights)
    optimizer = torch.optim.SGD(model.parameters(), loops.LR)
    for indices in torch.randint(len(train), (loops.STEPS, loops.BATCH)):
        optimizer.zero_grad()
        module.step(model, loops.plain(train)(indices)).backward()
        optimizer.step()
    return dict(model.state_dict())


def flower(rounds: int, settings: dict[str, Any]) -> list[float]:
    os.environ.update(NO_TELEMETRY)
    import ray
    from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
    from flwr.clientapp import ClientApp
    from flwr.serverapp import Grid, ServerApp
    from flwr.serverapp.strategy import FedAvg
    from flwr.simulation import run_simulation

    from evals.speed.ordinary import rounds as importable  # so that actors keep its cache between calls

    (module, _, test), client_app, server_app, ends = project(), ClientApp(), ServerApp(), []
    model, train_client = module.Cnn(), importable.client

    @client_app.train()
    def train(message: Message, context: Context) -> Message:
        weights = ArrayRecord(train_client(message.content["arrays"].to_torch_state_dict()))
        return Message(RecordDict({"arrays": weights, "metrics": MetricRecord({"num-examples": 1})}), reply_to=message)

    @torch.no_grad()
    def evaluate(step: int, arrays: ArrayRecord) -> MetricRecord:
        model.load_state_dict(arrays.to_torch_state_dict())
        batches = map(loops.plain(test), torch.arange(len(test)).split(loops.EVALUATION_BATCH))
        loss = sum(float(module.step(model, batch)) for batch in batches)
        ends.append(time.time())
        return MetricRecord({"loss": loss})

    @server_app.main()
    def main(grid: Grid, context: Context) -> None:
        strategy = FedAvg(fraction_evaluate=0.0, min_available_nodes=loops.CLIENTS)
        strategy.start(grid, ArrayRecord(model.state_dict()), rounds, evaluate_fn=evaluate)

    ray.init(address="local", include_dashboard=False)  # else Flower's first round may begin before Ray runs
    run_simulation(server_app, client_app, loops.CLIENTS, **settings)
    return ends


def main() -> None:
    kind, rounds = sys.argv[1], int(sys.argv[2])
    out = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    if kind == "tuned":
        torch.set_num_threads(1)
    one_cpu = {"backend_config": {"client_resources": {"num_cpus": 1, "num_gpus": 0.0}}}
    ends = flower(rounds, one_cpu if "one" in kind else {}) if "flower" in kind else loop(kind, rounds)
    print(ends, file=out, flush=True)


if __name__ == "__main__":
    main()
