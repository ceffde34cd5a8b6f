"""Clipped gossip on the dumbbell, with fresh or repeated dropout masks.

python -m evals.robust_gossip.masks 1 2    # seeds; appends the missing runs to masks.jsonl

The loop follows the protocol of He, Karimireddy & Jaggi (2022): every edge has the weight 1/11, and a node visits its
30 batches in a fixed order. Their code restores the random state after each gradient, so a sample meets the same mask
in every epoch. The two runs of a seed differ in nothing else. Images are pooled to 14 x 14 pixels to save time.
"""

import argparse
import copy
import json
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import mean
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F

from evals.robust_gossip.cliques import cliques
from kuiper.data import Dataset
from kuiper.data.datasets.mnist import mnist
from kuiper.models.bucketing_cnn import bucketing_cnn

RECORDS = Path(__file__).with_suffix(".jsonl")
CLIQUE, BATCHES, BATCH_SIZE, EPOCHS, TAU = 10, 30, 32, 30, 1.0


@torch.no_grad()
def gossip(models: Sequence[nn.Module]) -> None:
    """Move each model towards its neighbours, with every difference clipped to the norm TAU."""
    edges = torch.block_diag(*[torch.ones(CLIQUE, CLIQUE)] * 2)
    edges[0, -1] = edges[-1, 0] = 1
    layers = list(zip(*(model.parameters() for model in models), strict=True))
    offsets = [torch.stack(layer).sub_(layer[0]).flatten(1) for layer in layers]
    gram = torch.stack([rows @ rows.T for rows in offsets]).sum(0)
    distances = (gram.diag()[:, None] + gram.diag() - 2 * gram).clamp(min=0).sqrt()
    weights = edges * (TAU / distances).clamp(max=1) / (CLIQUE + 1)
    weights -= weights.sum(1).diag()
    for layer, rows in zip(layers, offsets, strict=True):
        for parameter, change in zip(layer, weights @ rows, strict=True):
            parameter += change.view(parameter.shape)


@torch.no_grad()
def accuracy(models: Sequence[nn.Module], images: torch.Tensor, labels: torch.Tensor) -> float:
    """Return the accuracy of the average model, in percent."""
    average = copy.deepcopy(models[0]).eval()
    for parameter, *each in zip(average.parameters(), *(model.parameters() for model in models), strict=True):
        parameter.copy_(torch.stack(each).mean(0))
    predicted = torch.cat([average(batch).argmax(1) for batch in images.split(200)])
    return round(100 * float((predicted == labels).double().mean()), 2)


def train(data: Dataset, seed: int, repeated: bool) -> dict[str, Any]:
    """Return the record of one run, with an evaluation after every tenth epoch."""
    started, rng = time.process_time(), np.random.default_rng(seed)
    images, test_images = F.avg_pool2d(data.train_x, 2), F.avg_pool2d(data.test_x, 2)
    shards = cliques(data.train_y.numpy(), 2 * CLIQUE, rng, iid=False, samples=BATCHES * BATCH_SIZE)
    batches = [torch.from_numpy(rng.permutation(shard)).split(BATCH_SIZE) for shard in shards]
    torch.manual_seed(seed)
    first = bucketing_cnn(tuple(images.shape[1:]), 10).to(memory_format=torch.channels_last)  # type: ignore[call-overload]
    models = [copy.deepcopy(first) for _ in shards]
    optimizer = torch.optim.SGD(nn.ModuleList(models).parameters(), lr=0.01, momentum=0.9)
    state, evaluations = torch.get_rng_state(), []
    for epoch in range(1, EPOCHS + 1):
        losses = []
        for step in zip(*batches, strict=True):
            optimizer.zero_grad()
            for model, batch in zip(models, step, strict=True):
                if repeated:
                    torch.set_rng_state(state)
                loss = F.cross_entropy(model(images[batch]), data.train_y[batch])
                loss.backward()
                losses.append(loss.item())
            optimizer.step()
            gossip(models)
        print(f"epoch {epoch}: training loss {mean(losses):.4f}, {time.process_time() - started:.0f} s", flush=True)
        if epoch % 10 == 0:
            scores = [accuracy(clique, test_images, data.test_y) for clique in (models[:CLIQUE], models[CLIQUE:])]
            evaluations.append({"step": epoch * BATCHES, "train_loss": round(mean(losses), 5), "cliques": scores})
    return {
        "seed": seed,
        "repeated": repeated,
        "evaluations": evaluations,
        "torch": torch.__version__,
        "cpu_seconds": round(time.process_time() - started, 1),
    }


def records() -> list[dict[str, Any]]:
    """Return the finished runs."""
    return [json.loads(line) for line in RECORDS.read_text().splitlines()] if RECORDS.exists() else []


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("seeds", nargs="+", type=int, metavar="SEED")
    seeds, data = parser.parse_args().seeds, mnist(seed=0)
    torch.set_num_threads(1)
    for seed in seeds:
        for repeated in (True, False):
            if not any((run["seed"], run["repeated"]) == (seed, repeated) for run in records()):
                record = train(data, seed, repeated)
                with RECORDS.open("a") as file:
                    file.write(json.dumps(record) + "\n")


if __name__ == "__main__":
    main()
