"""A torch Dataset with a random split and random transforms gives the same run wherever its nodes are."""

from pathlib import Path

from tests.support import forked
from tests.support.jobs import trajectory, write_spec

MINE = """
import random

import numpy as np
import torch


class Signals(torch.utils.data.Dataset):
    def __len__(self):
        return 120

    def __getitem__(self, i):
        signal = (torch.randn(5 + i % 4) + i % 3) * random.uniform(0.9, 1.1)
        return {"signal": signal, "gain": np.random.rand(1).astype("float32"), "label": i % 3}


class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = torch.nn.Sequential(torch.nn.Linear(1, 8), torch.nn.Dropout(0.2), torch.nn.Linear(8, 3))

    def forward(self, signal, gain):
        return self.layers(signal.mean(1, keepdim=True) + gain)


def load():
    return dict(zip(("train", "validation", "test"), torch.utils.data.random_split(Signals(), [81, 9, 30])))
"""


def test_a_simulation_equals_a_pool_and_processes_with_loaders(tmp_path: Path) -> None:
    (tmp_path / "signals.py").write_text(MINE)
    conf = {
        "dataset": {"_target_": "signals.load"}, "model": {"_target_": "signals.Net"}, "partition": "dirichlet",
        "algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 3}}, "num_workers": 4, "rounds": 4,
        "batch_size": 5, "eval_interval": 2, "scores": ["nodes"], "clock": "virtual",
    }
    spec = write_spec(tmp_path, "a", conf, 2, allow=["signals"])
    simulated = trajectory(forked.follow(spec, simulate=True))
    assert trajectory(forked.follow(spec, "pool=2", simulate=True)) == simulated
    assert trajectory(forked.follow(spec, "loader_workers=1")) == simulated
