"""FedProto and FedAMP from examples/, against a plain loop over the same three functions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from types import ModuleType, SimpleNamespace
from typing import Any

import torch
from torch import nn

from evals.speed.large import user_steps
from evals.speed.methods import Comparison
from evals.speed.methods.plain import COHORT, FEDERATED, LOCAL_STEPS, LR, ROUND, batch, tensors
from examples.fedamp import fedamp
from examples.fedproto import fedproto

CONF = FEDERATED | {
    "algorithm": {"local_only": ROUND},
    "num_workers": COHORT,
    "client_holdout": 0.25,
    "model": {"_target_": "user_steps.BodyAndHead"},
}


def federation(rounds: Iterator[int], method: ModuleType, message: Callable[..., Any], **offered: Any) -> None:
    model, state = user_steps.BodyAndHead((1, 28, 28), 10), dict[str, Any]()
    local = tensors(model)
    private = [[each.clone() for each in local] for _ in range(COHORT)]
    for _ in rounds:
        clients = [SimpleNamespace(id=client, upload={}) for client in range(COHORT)]
        for client, received in zip(clients, message(model, state), strict=True):
            torch._foreach_copy_(local, private[client.id])
            batches = (batch() for _ in range(LOCAL_STEPS))
            method.client(model, batches, torch.optim.SGD(model.parameters(), lr=LR), received, client.upload)
            torch._foreach_copy_(private[client.id], local)
        method.server(model, clients, state, **offered)


def to_all(model: nn.Module, state: dict[str, Any]) -> list[Any]:
    return [fedproto.message(model, state)] * COHORT


def to_each(model: nn.Module, state: dict[str, Any]) -> list[Any]:
    return [fedamp.message(model, client, state) for client in range(COHORT)]


def job(module: str) -> dict[str, Any]:
    functions = {"local_update": "client", "server_update": "server", "server_message": "message"}
    return CONF | {key: {"_target_": f"{module}.{name}"} for key, name in functions.items()}


COMPARISONS = {
    "`server_update`, FedProto": Comparison(
        job("fedproto"),
        partial(federation, method=fedproto, message=to_all, aggregate=lambda each: torch.stack(each).mean(0)),
    ),
    "`server_update`, FedAMP": Comparison(job("fedamp"), partial(federation, method=fedamp, message=to_each)),
}
