"""The time of a phase as the value of a table."""

import json
import time
from pathlib import Path

import pytest
import torch

import kuiper
from tests.support.simulating import simulate

DELAY = 0.05
JOBS = {
    "server": {"algorithm": "parameter_server", "steps": 6},
    "federated": {"algorithm": {"fedavg": {"local_steps": 1}}, "rounds": 6},
    "diloco": {"algorithm": {"diloco": {"local_steps": 2}}, "steps": 12},
}


def slow_mean(rows: torch.Tensor, f: int) -> torch.Tensor:
    time.sleep(DELAY)
    return rows.mean(0)


def recorded_mean(folder: Path, phase: str) -> float:
    total, steps = 0.0, 0
    for line in (folder / "ps/metrics.jsonl").read_text().splitlines():
        if (event := json.loads(line))["event"] == "step":
            total, steps = total + event[phase], event["step"]
    return total / steps


@pytest.mark.parametrize(("name", "interval"), [("server", 1), ("server", 4), ("federated", 100), ("diloco", 4)])
def test_a_slow_aggregator_shows_in_the_time_of_its_phase(name: str, interval: int, tmp_path: Path) -> None:
    conf = JOBS[name] | {"num_workers": 5, "dataset": "digits", "model": "softmax", "optimizer": {"sgd": {"lr": 0.1}}, "eval_interval": interval}
    rules = ["average", {"_target_": f"{__name__}.slow_mean"}]
    folders = [simulate(tmp_path / str(index), conf | {"aggregator": rule}, allow=[__name__]) for index, rule in enumerate(rules)]
    runs = kuiper.load(*folders)
    made = kuiper.table(runs, value="seconds/aggregate")
    fast, slow = made.cells.values()
    assert [fast.mean, slow.mean] == pytest.approx([recorded_mean(folder, "aggregate") for folder in folders], rel=1e-3)
    assert slow.mean >= DELAY * 6 / runs[1].rounds[-1] and (fast.best, slow.best) == (True, False)
    assert f"per {runs[0].unit} (ms)" in made.caption and "simulated" not in made.caption
    assert runs[0].clock == runs[1].clock
