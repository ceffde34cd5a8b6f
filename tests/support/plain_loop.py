"""Federated and decentralized training in plain PyTorch, as the reference for jobs that run the user's code.

Every node and the server really have their own model, functions and state. Only the seeds are taken from kuiper.
"""

import copy
import inspect
import pkgutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional as F

from kuiper.boundary.seeding import seed_globals
from kuiper.random import keys, seed_torch

if TYPE_CHECKING:
    from tests.support.node_data import NodeData

NODE_KEYS = ("train_step", "local_update", "peer_update", "compressor", "evaluate")
SERVER_KEYS = ("selector", "server_message", "compressor", "attack", "pre_aggregator", "aggregator", "server_update", "evaluate")
DEFAULTS = {
    "train_step": lambda model, batch: F.cross_entropy(model(batch[0]), batch[1]),
    "selector": lambda available, count: available,
    "server_message": lambda model: {},
    "pre_aggregator": lambda updates, f: updates,
    "aggregator": lambda updates, f: updates.mean(0),
    "server_update": lambda model, clients: None,
    "evaluate": lambda model, batches: {"loss": F.cross_entropy(model(batches[0][0]), batches[0][1])},
}


def plain_loop(make_model: Callable[[], nn.Module], data: NodeData, code: Mapping[str, Any], *, rounds: int, **settings: Any) -> Federation:
    """Train as a job with seed 1 does, and return the server and the nodes.

    Args:
        code: the user's code by its key in job_conf, each as a mapping with `_target_` or as a function. Keys other
            than `NODE_KEYS` and `SERVER_KEYS` are ignored, so a whole job_conf can be given.
        settings: the attributes of `Federation`, from `lr` on.
    """
    seed_torch(1, "initial weights")
    model, code = make_model(), DEFAULTS | dict(code)
    nodes = [Owner(copy.deepcopy(model), code, NODE_KEYS) for _ in data.sets]
    federation = Federation(Owner(model, code, SERVER_KEYS), nodes, data, **settings)
    for step in range(1, rounds + 1):
        if federation.graph:
            federation.run_peer_round(step)
        else:
            federation.run_server_round(step)
    return federation


def seed(purpose: str, *counters: int, job: int = 1) -> None:
    """Seed the global generators as kuiper does before it calls the user's code."""
    seed_globals(int(keys(job, purpose, *counters)))


def instantiate(entry: Any) -> Any:
    """Return a new instance of a `_target_` class, or its function with a copy of the arguments."""
    if not isinstance(entry, Mapping):
        return entry
    arguments = copy.deepcopy(dict(entry))
    arguments |= {name: instantiate(each) for name, each in arguments.items() if isinstance(each, Mapping) and "_target_" in each}
    target = pkgutil.resolve_name(arguments.pop("_target_"))
    return target(**arguments) if isinstance(target, type) else partial(target, **arguments)


class Owner:
    """A node or the server. Its functions share one `state`."""

    def __init__(self, model: nn.Module, code: Mapping[str, Any], names: Sequence[str]) -> None:
        self.model, self.state, self.optimizer = model, {}, None
        self.code = {key: instantiate(code[key]) for key in names if code.get(key)}

    def takes(self, key: str, name: str) -> bool:
        return name in inspect.signature(self.code[key]).parameters

    def call(self, key: str, *arguments: Any, **offered: Any) -> Any:
        """Call a function with `arguments`, and with those of `offered` and `state` that it names."""
        offered["state"] = self.state
        return self.code[key](*arguments, **{name: value for name, value in offered.items() if self.takes(key, name)})

    def weights(self) -> dict[str, Tensor]:
        """Return a copy of the model's floating-point parameters and buffers."""
        return {name: each.clone() for name, each in self.model.state_dict().items() if each.is_floating_point()}

    @torch.no_grad()
    def loss(self, batch: Sequence[Tensor]) -> float:
        """Evaluate a copy of the model on one batch."""
        seed("evaluation", job=0)
        return float(self.call("evaluate", copy.deepcopy(self.model).eval(), [batch])["loss"])


@dataclass
class Federation:
    """The participants of a plain loop, and its rounds.

    Attributes:
        lr: of the SGD optimizer that a node is given.
        local_steps: batches per round.
        graph: the neighbours of each peer, which mixes with its `peer_update`; None for FedAvg with uniform weights.
        cohort: the number of clients that a `selector` is asked for.
        shares_model: False if clients neither receive nor send weights, as in `local_only`.
        byzantine: the attackers. An `attack` replaces their updates to the server, and takes its arguments by name.
        sign_flip: True if they negate the floating-point tensors that they send, in place of an `attack`.
        decay: the factor by which that optimizer's rate falls in each round.
        same_optimizer: True if a node is given the same optimizer in every round.
        results: the value that `server_update` has returned in each round.
    """

    server: Owner
    nodes: list[Owner]
    data: NodeData
    lr: float
    local_steps: int = 1
    graph: Sequence[Sequence[int]] | None = None
    cohort: int | None = None
    shares_model: bool = True
    byzantine: Sequence[int] = ()
    sign_flip: bool = False
    decay: float = 1.0
    same_optimizer: bool = False
    results: list[Any] = field(default_factory=list, init=False)

    def run_peer_round(self, step: int) -> None:
        sent = []
        for node, peer in enumerate(self.nodes):
            upload = self._train(node, step, received={})
            sent.append({"id": node, "upload": upload, "weights": self._send(node, peer.weights())})
        for node, peer in enumerate(self.nodes):
            weight = 1 / (1 + len(self.graph[node]))
            neighbours = [SimpleNamespace(**copy.deepcopy(sent[each]), mixing_weight=weight) for each in self.graph[node]]
            seed("peer_update", node, step)
            peer.call("peer_update", peer.model.eval(), neighbours, **self._context(node, step))

    def run_server_round(self, step: int) -> None:
        seed("select globals", 0, step)
        chosen = sorted(self.server.call("selector", np.arange(len(self.nodes)), self.cohort, step=step).tolist())
        clients = []
        for node, received in zip(chosen, self._messages(chosen, step), strict=True):
            if self.shares_model:
                self.nodes[node].model.load_state_dict(self.server.model.state_dict(), strict=False)
            clients.append(SimpleNamespace(id=node, upload=self._train(node, step, received), weights={}))
        before = _frozen_copy(self.server.model) if self.server.takes("server_update", "global_model") else None
        if self.shares_model:
            self._aggregate_models(clients, step)
        seed("server_update", 0, step)
        self.results.append(self.server.call("server_update", self.server.model, clients, step=step, aggregate=self._aggregate, global_model=before))

    def _messages(self, chosen: list[int], step: int) -> list[Any]:
        def message(node: int) -> Any:
            seed("server_message", node, step)
            return self.server.call("server_message", copy.deepcopy(self.server.model), step=step, client=node)

        is_personal = self.server.takes("server_message", "client")
        messages = map(message, chosen) if is_personal else [message(0)] * len(chosen)
        return [copy.deepcopy(each) for each in messages]

    def _context(self, node: int, step: int) -> dict[str, Any]:
        return {"node": node, "step": step, "local_data": self.data.sets[node], "byzantine": node in self.byzantine}

    def _train(self, node: int, step: int, received: Any) -> dict[str, Any]:
        """Train a node for one round, and return the upload that it sends."""
        owner, first = self.nodes[node], (step - 1) * self.local_steps + 1
        batches = self.data.loader(node, range(first, first + self.local_steps))
        if self.same_optimizer and (optimizer := owner.optimizer):
            for group in optimizer.param_groups:
                group["lr"] *= self.decay
        else:
            optimizer = owner.optimizer = torch.optim.SGD(owner.model.parameters(), self.lr * self.decay ** (step - 1))
        offered = self._context(node, step) | {"received": received, "upload": {}}
        if owner.takes("local_update" if "local_update" in owner.code else "train_step", "global_model"):
            offered["global_model"] = _frozen_copy(owner.model)
        owner.model.train()
        seed("dropout", node, first)
        if "local_update" in owner.code:
            owner.call("local_update", owner.model, batches, optimizer=optimizer, **offered)
        else:
            for batch in batches:
                optimizer.zero_grad()
                loss = owner.call("train_step", owner.model, batch, **offered)
                if loss.requires_grad:
                    loss.backward()
                optimizer.step()
        return self._send(node, offered["upload"])

    def _send(self, node: int, value: Any) -> Any:
        """Return a node's tensor, or nested dict of tensors, as its receiver gets it."""
        if isinstance(value, dict):
            return {name: self._send(node, each) for name, each in value.items()}
        is_flipped = self.sign_flip and node in self.byzantine and value.is_floating_point()
        return -value if is_flipped else copy.deepcopy(value)

    def _update(self, node: int, before: dict[str, Tensor], step: int) -> Tensor:
        """Return the change of a client's weights, as the vector that reaches the server."""
        client = self.nodes[node]
        after = client.weights()
        update = self._send(node, _flatten({name: after[name] - each for name, each in before.items()}))
        if "compressor" not in client.code:
            return update
        seed("compressor globals", node, step)
        return self.server.code["compressor"].decode(client.code["compressor"].encode(update), len(update))

    def _aggregate_models(self, clients: list[SimpleNamespace], step: int) -> None:
        """Move the server's model by the aggregate of the clients' updates, and set their `weights`."""
        before = self.server.weights()
        theta = _flatten(before)
        updates = torch.stack([self._update(client.id, before, step) for client in clients])
        if "attack" in self.server.code and not self.sign_flip:
            attackers = torch.tensor([client.id in self.byzantine for client in clients])
            honest, rows = updates[~attackers], updates[attackers]
            seed("attack globals", 0, step)
            updates[attackers] = self.server.call("attack", honest=honest, rows=rows, count=len(rows), model=theta, step=step)
        for client, update in zip(clients, updates, strict=True):
            client.weights = _unflatten(theta + update, before)
        seed("pre_aggregator 0 globals", 0, step)
        updates = self.server.call("pre_aggregator", updates, len(self.byzantine))
        seed("rule globals", 0, step)
        self.server.model.load_state_dict(_unflatten(theta + self._aggregate(list(updates)), before), strict=False)

    def _aggregate(self, tensors: list[Tensor]) -> Tensor:
        rows = torch.stack([each.flatten() for each in tensors])
        return self.server.call("aggregator", rows, len(self.byzantine)).view_as(tensors[0])


def ring(nodes: int) -> list[list[int]]:
    return [sorted({(node - 1) % nodes, (node + 1) % nodes}) for node in range(nodes)]


def complete(nodes: int) -> list[list[int]]:
    return [[other for other in range(nodes) if other != node] for node in range(nodes)]


def _frozen_copy(model: nn.Module) -> nn.Module:
    return copy.deepcopy(model).requires_grad_(False).eval()


def _flatten(tensors: dict[str, Tensor]) -> Tensor:
    return torch.cat([each.flatten() for each in tensors.values()])


def _unflatten(vector: Tensor, like: dict[str, Tensor]) -> dict[str, Tensor]:
    parts = vector.split([each.numel() for each in like.values()])
    return {name: part.view_as(like[name]) for name, part in zip(like, parts, strict=True)}
