"""Peers wait for an observer that evaluates slowly, and a process that only evaluates does not train."""

from pathlib import Path
from typing import Any

import pytest

from tests.support import forked
from tests.support.faults import kill, status, wait_for
from tests.support.jobs import events, manager, only, trajectory, wait_over, write_spec

CONF = {"dataset": "iris", "model": "softmax", "num_workers": 3, "steps": 12, "eval_interval": 2, "batch_size": 8,
        "engine": "sequential", "evaluate": {"_target_": "slow.evaluate"}}
SLOW = """
import os, time

def evaluate(model, batches):
    time.sleep(0.05)
    while os.environ.get("KUIPER_PROCESS") == "ps" and os.path.exists({gate!r}):
        time.sleep(0.02)
    return {{"one": 1.0}}
"""
GOSSIP = {"algorithm": "d_psgd", "topology": "complete"}


def slow_spec(folder: Path, conf: dict[str, Any], processes: int = 2) -> Path:
    """Write a job whose evaluation is slow, and does not end while the file `gate` exists."""
    (folder / "slow.py").write_text(SLOW.format(gate=str(folder / "gate")))
    return write_spec(folder, "slow", CONF | conf, processes, allow=["slow"])


@pytest.mark.parametrize("conf", [{"algorithm": "all_reduce"}, {"algorithm": "no_comm"}, GOSSIP | {"clock": "virtual"}],
                         ids=["all_reduce", "no_comm", "virtual"])
def test_peers_are_at_most_two_evaluations_ahead_and_compute_the_same(conf: dict[str, Any], tmp_path: Path) -> None:
    spec = slow_spec(tmp_path, conf)
    run = forked.follow(spec)
    evaluated = {event["step"]: event["time"] for event in events(run, "evaluation")}
    for worker in ("worker_1", "worker_2"):
        stepped = {event["step"]: event["time"] for event in events(run, "step", worker)}
        assert all(stepped[step + 5] >= evaluated[step] for step in (0, 2, 4, 6))
    assert trajectory(run) == trajectory(forked.follow(spec, simulate=True))


@pytest.mark.parametrize("lost", ["ps", "worker_2"])
def test_a_lost_process_does_not_block_waiting_peers(lost: str, tmp_path: Path) -> None:
    (tmp_path / "gate").touch()
    job = only(manager("submit", str(slow_spec(tmp_path, GOSSIP)), "--json"))
    wait_for(lambda: [process["step"] for process in status(job)["processes"][1:]] == [4, 4])
    kill(job, lost)
    (tmp_path / "gate").unlink()
    assert wait_over(job["run_id"]) == (100 if lost == "ps" else 0)
    wait_for(lambda: not status(job)["processes"][1]["alive"])
    worker = status(job)["processes"][1]
    assert (worker["step"], "the server is gone" in worker["reason"]) == ((4, True) if lost == "ps" else (12, False))


COUNTING = """
import sys
from torch import nn

class Counting(nn.Linear):
    def __init__(self):
        super().__init__(4, 3)

    def forward(self, x):
        if self.training and len(x) == 8:
            print("a training batch", file=sys.stderr)
        return super().forward(x)
"""


@pytest.mark.parametrize("algorithm", ["all_reduce", "parameter_server"])
def test_a_process_that_never_trains_computes_no_warm_up_batch(algorithm: str, tmp_path: Path) -> None:
    """Each process traces one batch when it builds the model."""
    (tmp_path / "counting.py").write_text(COUNTING)
    conf = {"dataset": "iris", "model": {"_target_": "counting.Counting"}, "algorithm": algorithm, "num_workers": 1,
            "steps": 3, "batch_size": 8, "engine": "sequential", "self_check": False}
    run = forked.follow(write_spec(tmp_path, "warm", conf, 1, allow=["counting"]))
    server, worker = ((run / name / "log").read_text().count("a training batch") for name in ("ps", "worker_1"))
    assert worker - server == 3 + 1
