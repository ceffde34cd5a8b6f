"""Run an algorithm on a toy learner and read what it records."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation import make as make_rule
from kuiper.algorithms.base import Algorithm, JobParts
from kuiper.attacks.adversary import Adversary
from kuiper.devices.profiles import Profiles
from kuiper.learner.step import Step
from kuiper.learner.user_code.messages import NodeMessages
from kuiper.link.build import local_links
from kuiper.link.clock import VirtualClock
from kuiper.optim import SGD
from kuiper.optim.schedules import constant
from kuiper.record import Recorder
from kuiper.record.metrics import read_metrics
from kuiper.tasks import Classification
from tests.support.records import HEADER

LOSSES = np.array([1.0, 2.0, 6.0, 100.0])  # honest mean 3
SAMPLES = np.array([1.0, 1.0, 2.0, 4.0])


class Toy:
    """Rows, losses and scores from tables; a model's scores are functions of its first value."""

    size = parameters = 2
    batch_size = 1
    chunk_size = 100
    has_statistics = False
    batches = SimpleNamespace(adversary=SimpleNamespace(acts_on="none", note_models=lambda nodes, models: None))
    model = SimpleNamespace(task=Classification(), statistics=(), step=Step(), messages=NodeMessages())

    def __init__(self, rows: Tensor) -> None:
        self.rows = rows

    def gradients(self, thetas: Tensor, nodes: np.ndarray, batch: int) -> tuple[Tensor, np.ndarray]:
        return self.rows[torch.from_numpy(nodes)].clone(), LOSSES[nodes].copy()

    def updates(self, theta: Tensor, nodes: np.ndarray, *_: object, **how: object) -> tuple[Tensor, dict[str, np.ndarray]]:
        rows, losses = self.gradients(theta, nodes, 0)
        return rows, {"loss": losses, "samples": SAMPLES[nodes]} | ({"utility": 10 * losses} if how["utility"] else {})

    def samples(self, nodes: np.ndarray) -> np.ndarray:
        return SAMPLES[nodes]

    def weighted_sum(self, rows: Tensor, weights: np.ndarray) -> Tensor:
        total = torch.zeros(rows.shape[1], dtype=torch.float64)
        for row, weight in zip(rows.double(), weights.tolist(), strict=True):
            total.add_(row, alpha=weight)
        return total

    def evaluate_all(self, models: list[Tensor]) -> list[dict[str, float]]:
        return list(map(self.evaluate, models))

    def negative_variance(self, models: Tensor) -> str:
        return ""

    def scoring_server(self) -> nullcontext:
        return nullcontext()

    def evaluate(self, theta: Tensor) -> dict[str, float]:
        """Of the first value x: top_1 is 10 |x|, top_5 is 10 |x| + 5, the loss x * x."""
        x = abs(float(theta[0]))
        return {"top_1": 10 * x, "top_5": 10 * x + 5, "loss": x * x}


def play(folder: Path, rows: list[tuple[float, float]], make: Callable[..., Algorithm], steps: int = 1,
         seconds: tuple[float, ...] = (1, 2, 3, 4), **changes: Any) -> list[dict[str, Any]]:
    """The lines of metrics.jsonl of a simulated job whose nodes take so many virtual seconds for a step."""
    nodes, adversary = np.arange(4), Adversary(np.array([3]), "rows", lambda rows: rows)
    profiles = Profiles(np.array(seconds) * 1000 / 3, np.full(4, np.inf), np.zeros(4), np.inf)
    record, servers = Recorder(folder, "ps", HEADER), len(changes.get("servers", [4]))
    job = JobParts(**{
        "seed": 1, "steps": steps, "eval_interval": 1, "nodes": nodes, "servers": np.array([4]), "observer": 4, "senders": nodes, "byzantine": adversary.byzantine, "f": 1,
        "quorum": None, "deadline": None, "on_nan": None, "row_dtype": torch.float32, "theta": torch.zeros(2),
        "learner": Toy(torch.tensor(rows)), "rule": make_rule("average"), "averages": True, "trusted": None,
        "optimizer": SGD(1.0), "schedule": constant, "recorder": record, **changes})
    hub, block = local_links(4, adversary, VirtualClock(profiles, servers), servers)

    async def serve() -> None:
        await make(job, records=True).serve(hub)
        await hub.close()

    async def both() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(serve())
            group.create_task(make(job, records=False).work(block))

    asyncio.run(both())
    record.close()
    return read_metrics(folder / "metrics.jsonl")


def of(lines: list[dict[str, Any]], event: str) -> list[dict[str, Any]]:
    return [line for line in lines if line["event"] == event]
