"""Run an algorithm on in-process nodes and record what they do."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import Tensor, nn
from torch.nn import functional

from kuiper import random
from kuiper.aggregation import Rule, make
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.base import Algorithm, JobParts
from kuiper.attacks.adversary import Adversary
from kuiper.data.datasets.synthetic import synthetic
from kuiper.devices.availability import Availability
from kuiper.devices.profiles import Profiles, uniform
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.link.build import local_links
from kuiper.link.clock import VirtualClock
from kuiper.models.mlp import mlp
from kuiper.optim import SGD, SplitOptimizer
from kuiper.optim.schedules import constant
from kuiper.record import Recorder
from kuiper.record.metrics import read_metrics
from kuiper.tasks import Classification

DATA = synthetic(1, samples=360, test_samples=40, features=5, classes=3)
SEED, STEPS, BATCH, LR = 1, 6, 8, 0.3
HONEST = Adversary(np.empty(0, np.int64))
Staged = Callable[..., "Stage"]


class Watched(Learner):
    """Keeps every model that is evaluated, and whose rows were computed at each step."""

    def __init__(self, *parts: object) -> None:
        super().__init__(*parts)
        self.evaluated: list[Tensor] = []
        self.trained: list[list[int]] = []

    def evaluate(self, theta: Tensor) -> dict[str, float]:
        self.evaluated.append(theta.clone())
        return super().evaluate(theta)

    def gradients(self, thetas: Tensor, nodes: np.ndarray, batch: int) -> tuple[Tensor, np.ndarray]:
        self.trained.append(nodes.tolist())
        return super().gradients(thetas, nodes, batch)

    def updates(self, theta: Tensor, nodes: np.ndarray, batch: int, local_steps: int, *more: object, **how: object) -> tuple:
        self.trained += [nodes.tolist()] * local_steps
        return super().updates(theta, nodes, batch, local_steps, *more, **how)


@dataclass
class Stage:
    """A job over synthetic data, to be changed by a test and then played."""

    folder: Path
    n: int
    adversary: Adversary = HONEST
    profiles: Profiles | None = None
    shards: list[np.ndarray] | None = None
    changes: dict[str, object] = field(default_factory=dict)
    norm: str = "none"
    servers: int = 1
    availability: Availability | None = None

    def __post_init__(self) -> None:
        order = random.permutation(SEED, "shards", 0, 0, len(DATA.train_y))
        shards = self.shards or np.array_split(order, self.n)
        random.seed_torch(SEED, "initial weights")
        module = mlp(DATA.shape, DATA.classes, hidden=[6], norm=self.norm)
        model = FlatModel(module, Classification(), buffers=True)
        batches = Batches(DATA, shards, BATCH, SEED, self.adversary)
        self.learner = Watched(model, DATA, batches, "sequential")
        nodes = np.arange(self.n)
        self.job = replace(JobParts(
            seed=SEED, steps=STEPS, eval_interval=1, nodes=nodes, servers=np.arange(self.n, self.n + self.servers), observer=self.n,
            senders=np.setdiff1d(nodes, self.adversary.silent), byzantine=self.adversary.byzantine,
            f=len(self.adversary.byzantine), quorum=None, deadline=None,
            on_nan=None, row_dtype=torch.float32, theta=model.theta.clone(),
            learner=self.learner, rule=make("average"), averages=True, trusted=None,
            optimizer=SGD(LR), schedule=constant,
            recorder=Recorder(self.folder, "ps")), **self.changes)

    def play(self, make: Callable[..., Algorithm]) -> list[Tensor]:
        """The models that were evaluated: one a step, or those of all peers and their average."""
        clock = VirtualClock(self.profiles or uniform(self.n, SEED), self.servers, self.availability)
        hub, block = local_links(self.n, self.adversary, clock, self.servers)
        server, workers = (make(self.job, records=records) for records in (True, False))

        async def serve() -> None:
            await server.serve(hub)
            await hub.close()

        async def both() -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(serve())
                group.create_task(workers.work(block))

        try:
            asyncio.run(both())
        except BaseExceptionGroup as failed:
            raise failed.exceptions[0] from None
        finally:
            self.job.recorder.close()
        return self.learner.evaluated

    def play_peers(self, make: Callable[..., Algorithm]) -> list[Tensor]:
        """(n, d) after every step, the start included."""
        initial, *models = self.play(make)
        group = self.n + 1 if self.n > 1 else 1  # all peers, then their average
        after = [torch.stack(models[place : place + self.n]) for place in range(0, len(models), group)]
        assert len(after) == self.job.steps
        return [initial.expand(self.n, -1), *after]

    def steps(self) -> list[dict]:
        return [line for line in read_metrics(self.folder / "metrics.jsonl") if line["event"] == "step"]

    def gradient(self, theta: Tensor, nodes: list[int], batch: int) -> Tensor:
        """Of the mean loss over the batches of `nodes` together, by one process."""
        index = self.learner.batches.indices(np.array(nodes), batch).ravel()
        module = mlp(DATA.shape, DATA.classes, hidden=[6])
        nn.utils.vector_to_parameters(theta.clone(), module.parameters())
        loss = functional.cross_entropy(module(DATA.train_x[index]), DATA.train_y[index])
        return torch.cat([g.reshape(-1) for g in torch.autograd.grad(loss, list(module.parameters()))])

    def gradients(self, theta: Tensor, batch: int) -> Tensor:
        return torch.stack([self.gradient(theta, [node], batch) for node in range(self.n)])


@pytest.fixture
def stage(tmp_path: Path) -> Staged:
    return partial(Stage, tmp_path)


def plain(rule: Callable[[Tensor, int], Tensor]) -> Rule:
    """A function of a user's own as a rule."""
    return Rule({"_name_": "mine"}, build=lambda conf: rule)


def close(actual: Tensor, expected: Tensor) -> None:
    torch.testing.assert_close(actual, expected, rtol=1e-4, atol=1e-6)


@dataclass
class Normalised(Stage):
    """With BatchNorm, whose statistics are part of every row, and what is put on for them."""

    norm: str = "batch"
    local: bool = False

    def __post_init__(self) -> None:
        super().__post_init__()
        d = self.learner.parameters
        self.job = replace(self.job, optimizer=SplitOptimizer(self.job.optimizer, d), rule=SplitRule(self.job.rule, d),
                           local_statistics=self.local)

    def statistics(self, theta: Tensor, node: int, batch: int) -> Tensor:
        """Those of theta after one batch of a node in plain torch: means, then variances."""
        linear, norm, _, _ = list(mlp(DATA.shape, DATA.classes, hidden=[6], norm="batch"))[1:]
        nn.utils.vector_to_parameters(theta[: 6 * 6], linear.parameters())
        norm.running_mean, norm.running_var = theta[-12:-6].clone(), theta[-6:].clone()
        norm(linear(DATA.train_x[self.learner.batches.indices(np.array([node]), batch)[0]]))
        return torch.cat([norm.running_mean, norm.running_var])

    def each(self, theta: Tensor, batch: int) -> Tensor:
        return torch.stack([self.statistics(theta, node, batch) for node in range(self.n)])
