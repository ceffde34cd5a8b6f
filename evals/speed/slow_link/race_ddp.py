"""One of two processes that train the task of race.yml with DDP: `python -m ...race_ddp STORE RANK RUNS`.

RUNS is a JSON list of the arguments of `train`. Rank 0 prints the list of the results.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
import yaml
from torch import nn

from evals.speed.large.baselines import distributed
from kuiper.data import Dataset
from kuiper.data.datasets.mnist import mnist
from kuiper.models.mlp import mlp

TASK = yaml.safe_load(Path(__file__).with_name("race.yml").read_text())["job_conf"]


def accuracy(model: nn.Module, data: Dataset) -> float:
    """Return the test accuracy in percent. Each process scores half of the samples."""
    half = slice(dist.get_rank(), None, 2)
    with torch.no_grad():
        correct = (model(data.test_x[half]).argmax(1) == data.test_y[half]).sum()
    dist.all_reduce(correct)
    return 100 * int(correct) / len(data.test_y)


def train(data: Dataset, hook: str | None, lr: float, seed: int, steps: int | None = None) -> dict[str, float]:
    """Train until an evaluation reaches the target, or else for `steps` steps with only a final evaluation."""
    torch.manual_seed(seed)
    module, size = mlp(data.shape, data.classes, **TASK["model"]["mlp"]), TASK["batch_size"]
    model, shard = distributed(module, hook), torch.randperm(len(data.train_y))[dist.get_rank() :: 2]
    optimizer = torch.optim.SGD(model.parameters(), lr, fused=True, **TASK["optimizer"]["sgd"])
    order = torch.cat([shard[torch.randperm(len(shard))] for _ in range(TASK["steps"] * size // len(shard) + 1)])
    dist.barrier()
    begun = time.perf_counter()
    for step, batch in enumerate(order.split(size)[: steps or TASK["steps"]], 1):
        nn.functional.cross_entropy(model(data.train_x[batch]), data.train_y[batch]).backward()
        optimizer.step()
        optimizer.zero_grad()
        if not steps and step % TASK["eval_interval"] == 0 and accuracy(module, data) >= TASK["stop_at"]["top_1"]:
            break
    return {"steps": step, "seconds": time.perf_counter() - begun, "accuracy": accuracy(module, data)}


if __name__ == "__main__":
    store, rank, runs = sys.argv[1:]
    dist.init_process_group("gloo", store=dist.FileStore(store, 2), rank=int(rank), world_size=2)
    data = mnist(seed=0)
    results = [train(data, **run) for run in json.loads(runs)]
    if dist.get_rank() == 0:
        print(json.dumps(results))
    dist.destroy_process_group()
