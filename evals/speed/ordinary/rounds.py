"""Print the times at which rounds of the project's CNN or of ResNet-20 end, in a PyTorch loop or in Flower.

python -m evals.speed.ordinary.rounds {cnn,resnet} {plain,tuned,flower,flower_one_cpu} ROUNDS
"""

import os
import sys
import time
from functools import cache, partial
from typing import Any

import torch
from torch.nn import functional

from evals.speed.ordinary import loops
from evals.speed.peer_rounds import start_ray
from kuiper.models._torchvision import import_torchvision
from kuiper.models.cifar_resnet import cifar_resnet


@cache
def project(workload: str) -> tuple[Any, Any, Any]:
    """Return a function that builds the model, and the two sets, which each of Flower's actors loads once."""
    import_torchvision()
    from evals.speed.ordinary import project as module

    if workload == "resnet":
        return partial(cifar_resnet, (3, 32, 32), 10, depth=20), *module.cifar()
    return module.Cnn, *module.mnist()


def loop(workload: str, kind: str, rounds: int) -> list[float]:
    build, train, test = project(workload)
    model = build()
    if (workload, kind) == ("resnet", "tuned"):  # as kuiper does with its built-in models
        model.to(memory_format=torch.channels_last)
    one_round, ends = loops.fedavg(model, train, test, getattr(loops, kind)), []
    for _ in range(rounds):
        one_round()
        ends.append(time.time())
    return ends


def client(workload: str, weights: dict[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    build, train, _ = project(workload)
    model = build()
    model.load_state_dict(weights)
    optimizer = torch.optim.SGD(model.parameters(), loops.LR)
    for indices in torch.randint(len(train), (loops.STEPS, loops.BATCH)):
        optimizer.zero_grad()
        inputs, targets = loops.plain(train)(indices)
        functional.cross_entropy(model(inputs), targets).backward()
        optimizer.step()
    return dict(model.state_dict())


def flower(workload: str, rounds: int, settings: dict[str, Any]) -> list[float]:
    start_ray()  # else Flower's first round may begin before Ray runs
    from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
    from flwr.clientapp import ClientApp
    from flwr.serverapp import Grid, ServerApp
    from flwr.serverapp.strategy import FedAvg
    from flwr.simulation import run_simulation

    from evals.speed.ordinary import rounds as importable  # so that actors keep its cache between calls

    (build, *sets), client_app, server_app, ends = project(workload), ClientApp(), ServerApp(), []
    model, train_client = build(), partial(importable.client, workload)

    @client_app.train()
    def train(message: Message, context: Context) -> Message:
        weights = ArrayRecord(train_client(message.content["arrays"].to_torch_state_dict()))
        return Message(RecordDict({"arrays": weights, "metrics": MetricRecord({"num-examples": 1})}), reply_to=message)

    def evaluate(step: int, arrays: ArrayRecord) -> MetricRecord:
        model.load_state_dict(arrays.to_torch_state_dict())
        loss = loops.evaluate(model, *sets, *map(loops.plain, sets)) if step else 0.0
        ends.append(time.time())
        return MetricRecord({"loss": loss})

    @server_app.main()
    def main(grid: Grid, context: Context) -> None:
        strategy = FedAvg(fraction_evaluate=0.0, min_available_nodes=loops.CLIENTS)
        strategy.start(grid, ArrayRecord(model.state_dict()), rounds, evaluate_fn=evaluate)

    run_simulation(server_app, client_app, loops.CLIENTS, **settings)
    return ends


def main() -> None:
    workload, kind, rounds = sys.argv[1], sys.argv[2], int(sys.argv[3])
    out = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    if kind == "tuned":
        torch.set_num_threads(1)
    one_cpu = {"backend_config": {"client_resources": {"num_cpus": 1, "num_gpus": 0.0}}}
    settings = one_cpu if "one" in kind else {}
    ends = flower(workload, rounds, settings) if "flower" in kind else loop(workload, kind, rounds)
    print(ends, file=out, flush=True)


if __name__ == "__main__":
    main()
