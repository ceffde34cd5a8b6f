"""A program written for release 0.1.0, with the names that 0.2.0 dropped.

In the unpacked home folder of 0.1.0, `PYTHONPATH=checkout python program_0_1.py` prints releases/0.1.0/program.json.
"""

import json
from pathlib import Path

import numpy as np
import torch

from kuiper.aggregation import bucketing
from kuiper.analysis import Curve, Run, compare, load_curves, load_runs, plot_curves, time_to_accuracy
from kuiper.learner import FlatModel
from kuiper.link import Gathered, Neighbours
from kuiper.optim import SGD, Apart
from kuiper.record import environment
from kuiper.selection import Random
from kuiper.topology import mutual, pull


def results():
    folders = sorted(Path("logs").glob("study-seed*/*"))
    [curve], [run, _] = load_curves(folders), load_runs(folders)
    nodes, rows = np.arange(6), torch.arange(12.0).view(6, 2)
    gathered, heard = Gathered(nodes[1:], rows[1:]), torch.zeros(6, 2)
    for tamper in (None, lambda receiver, senders, vectors: vectors * receiver):
        for places, vectors in Neighbours(gathered, mutual(1, 2, nodes, 1.0, 1), tamper).turns(nodes):
            heard[places] = 2 * heard[places] + vectors
    optimizer = Apart(SGD(lr=0.5), 1)
    model = FlatModel(torch.nn.Linear(2, 2), loss="mse")
    model.theta.fill_(0.5)
    return {
        "classes": [isinstance(curve, Curve), isinstance(run, Run)],
        "top_1": [*run.top_1, *curve.top_1, *curve.top_1_ci, compare([curve])[0]["best_top_1"]],
        "time": [time_to_accuracy(run, run.top_1[-1])],
        "picture": [plot_curves([curve], Path("curve.svg")).is_file()],
        "pull": pull(1, 2, nodes, 0.7, 1).senders.tolist(),
        "heard": [*heard.flatten().tolist(), gathered.late],
        "step": optimizer.step(rows[1], rows[2], optimizer.init(rows[1]))[0].tolist(),
        "selected": Random().select(round=1, k=2, available=nodes, seed=3).tolist(),
        "buckets": bucketing(rows, 1, least=3, generator=np.random.default_rng(0)).flatten().tolist(),
        "gradient": [sum(float(part.sum()) for part in flat(model.gradients(rows[:2], labels=torch.tensor([0, 1]))))],
        "environment": [environment(folder=Path("/"))["git"] is None],
    }


def flat(value):
    return [value] if torch.is_tensor(value) else [tensor for item in value for tensor in flat(item)]


if __name__ == "__main__":
    print(json.dumps(results()))
