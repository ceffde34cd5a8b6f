"""FedProto, FedAMP, FedKD and a clustering server, each against a plain loop over the same three functions."""

import copy
import inspect
from collections.abc import Callable, Iterator
from functools import partial
from types import ModuleType, SimpleNamespace
from typing import Any

import torch

from evals.speed.large import clusters, fedkd, user_steps
from evals.speed.methods import Comparison
from evals.speed.methods.plain import COHORT, FEDERATED, LOCAL_STEPS, LR, ROUND, batch
from examples.fedamp import fedamp
from examples.fedproto import fedproto

CONF = FEDERATED | {
    "algorithm": {"local_only": ROUND},
    "num_workers": COHORT,
    "client_holdout": 0.25,
    "model": {"_target_": "user_steps.BodyAndHead"},
}


def call(function: Callable[..., Any], *args: Any, **offered: Any) -> Any:
    named = inspect.signature(function).parameters
    return function(*args, **{name: value for name, value in offered.items() if name in named})


def federation(rounds: Iterator[int], method: ModuleType) -> None:
    first, state = user_steps.BodyAndHead((1, 28, 28), 10), dict[str, Any]()
    models = [copy.deepcopy(first) for _ in range(COHORT)]
    for step, _ in enumerate(rounds, 1):
        clients = [SimpleNamespace(id=client, upload={}) for client in range(COHORT)]
        for client, model in zip(clients, models, strict=True):
            received = call(method.message, first, state=state, client=client.id)
            batches, optimizer = (batch() for _ in range(LOCAL_STEPS)), torch.optim.SGD(model.parameters(), lr=LR)
            offered = {"step": step, "state": {}, "label_counts": torch.ones(10)}
            call(method.client, model, batches, optimizer, received, client.upload, **offered)
        call(method.server, first, clients, state, step=step, aggregate=lambda each: torch.stack(each).mean(0))


def job(module: str) -> dict[str, Any]:
    functions = {"local_update": "client", "server_update": "server", "server_message": "message"}
    return CONF | {key: {"_target_": f"{module}.{name}"} for key, name in functions.items()}


METHODS = {"FedProto": fedproto, "FedAMP": fedamp, "FedKD": fedkd, "clusters": clusters}
COMPARISONS = {
    f"`server_update`, {name}": Comparison(job(method.__name__.rpartition(".")[2]), partial(federation, method=method))
    for name, method in METHODS.items()
}
