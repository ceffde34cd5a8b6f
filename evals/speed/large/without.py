"""Metrics whose only purpose is that naming one in a job turns one of kuiper's savings for large models off."""

from collections.abc import Callable
from contextlib import nullcontext
from importlib import import_module
from typing import Any

from torch import Tensor, nn


class Mlp(nn.Module):
    """The benchmark's `mlp` as a class of the user's, whose gradients come from autograd."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.ModuleList([nn.Linear(2000, 4096), nn.Linear(4096, 4096), nn.Linear(4096, 10)])

    def forward(self, x: Tensor) -> Tensor:
        out: Tensor = self.layers[2](self.layers[1](self.layers[0](x).relu()).relu())
        return out


def _off(module: str, path: str, replacement: Any) -> Callable[[], Callable[..., float]]:
    def make() -> Callable[..., float]:
        owner, (*parents, name) = import_module(f"kuiper.{module}"), path.split(".")
        for parent in parents:
            owner = getattr(owner, parent)
        getattr(owner, name)
        setattr(owner, name, replacement)
        return lambda predictions, targets: 0.0

    return make


def _never(*_: Any) -> bool:
    return False


def _copied(model: Any, theta: Any) -> Any:
    model.theta.copy_(theta)
    return nullcontext()


def nothing() -> Callable[..., float]:
    return lambda predictions, targets: 0.0


one_sum = _off("algorithms.synchronous.parameter_server", "is_large", _never)
buckets = _off("algorithms.synchronous.all_reduce", "is_large", _never)
client_steps = _off("learner.engines.builtin", "is_split", _never)
peer_steps = _off("algorithms.gossip.block", "Block.trained", lambda block, x: block.descended(x))
one_pass = _off("algorithms.gossip.block", "mixes_in_one_pass", _never)
direct_rows = _off("learner.engines.builtin", "is_large", _never)
hooks = _off("learner.module.streaming", "EarlyGradients.to", lambda self, sink: nullcontext())
tiles = _off("learner.flat", "Chain", type(None))
no_copy = _off("learner.flat", "FlatModel.at", _copied)
optimizer_pieces = _off("optim.in_place", "is_large", _never)
recycling = _off("_base.memory.buffers", "is_large", _never)
