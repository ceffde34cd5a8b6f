"""Count the operators of a built-in local step and of a plain loop. Each launches at least one kernel on a GPU."""

from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.nn import functional
from torch.utils._python_dispatch import TorchDispatchMode

from evals.gpu.plain_loop import CLASSES, LR
from evals.gpu.training import samples, spec
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.models.cifar_resnet import cifar_resnet
from kuiper.runtime.build.optimizer import build_optimizer
from kuiper.runtime.build.settings import Settings, Site
from kuiper.runtime.build_steps import build_local

SHAPE, BATCH = (3, 16, 16), 2
CASES = [
    (depth, *norm)
    for depth in (18, 20)
    for norm in (("batch", "reestimate"), ("batch", "aggregate"), ("group", "aggregate"))
]
"""The depth and normalization of `cifar_resnet`, and `buffers`."""
_WITHOUT_KERNEL = ("empty", "empty_like", "new_empty", "_unsafe_view")


class Operators(TorchDispatchMode):
    """Counts operators, except for views and allocations."""

    count = 0

    def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = function.overloadpacket.__name__
        if name == "_foreach_copy_" and list(map(_layout, args[0])) != list(map(_layout, args[1])):
            self.count += len(args[0])  # CUDA copies these one by one.
        elif not (function.is_view or name in _WITHOUT_KERNEL):
            self.count += 1
        return function(*args, **(kwargs or {}))


def _layout(tensor: torch.Tensor) -> list[int]:
    return [stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True) if size > 1]


def plain_steps(module: torch.nn.Module, momentum: float, device: str, steps: int) -> None:
    optimizer = torch.optim.SGD(module.parameters(), LR, momentum, foreach=True)  # the default on CUDA
    x, y = torch.randn(BATCH, *SHAPE, device=device), torch.arange(BATCH, device=device)
    for _ in range(steps):
        optimizer.zero_grad()
        functional.cross_entropy(module(x), y).backward()
        optimizer.step()


def counts(
    folder: Path, device: str, depth: int, norm: str, buffers: str, momentum: float = 0.0, width: int | None = None
) -> tuple[int, int]:
    """Return the operators that one more step of SGD takes in kuiper and in a plain loop, without augmentation."""
    model = {"depth": depth, "norm": norm, "width": width}
    conf = {
        "algorithm": {"fedavg": {"clients_per_round": 1}}, "num_workers": 1, "rounds": 1,
        "dataset": {"npz": {"path": str(samples(folder / "operators.npz", SHAPE, 20, 10))}}, "batch_size": BATCH,
        "model": {"cifar_resnet": model}, "buffers": buffers, "optimizer": {"sgd": {"lr": LR, "momentum": momentum}},
    }  # fmt: skip
    settings = Settings.of(compose(load(spec(folder, "operators", **conf), simulate=True), simulate=True))
    learner = build_local(settings, Site(device, runs_self_check=False)).learner
    theta, optimizer = learner.model.theta.clone(), build_optimizer(settings, learner.model)
    ours = partial(learner.updates, theta, np.arange(1), 1, optimizer=optimizer, lr_scale=1.0)
    plain = partial(plain_steps, cifar_resnet(SHAPE, CLASSES, **model).to(device), momentum, device)

    def count(train: Any, steps: int) -> int:
        with Operators() as operators:
            train(steps)
        return operators.count

    return count(ours, 2) - count(ours, 1), count(plain, 2) - count(plain, 1)
