"""FedBuff on the wall clock: processes that answer when they can, one of them slow, one killed, and all resumed."""

import signal
from pathlib import Path
from typing import Any

from tests.support.faults import at_step, kill, start, status, wait_for
from tests.support.jobs import events, manager, wait_over, write_spec

CONF = {"dataset": "digits", "model": "softmax", "num_workers": 24, "clock": "wall", "schedule": "paced", "rounds": 100_000,
        "algorithm": {"fedbuff": {"buffer": 2, "concurrency": 6, "max_staleness": 100_000, "local_steps": 2}},
        "batch_size": 8, "eval_interval": 100, "checkpoint_interval": 10}  # fmt: skip


def clients(steps: list[dict[str, Any]]) -> set[int]:
    return {client for step in steps for client in step["clients"]}


def test_slow_and_lost_processes_cost_only_the_updates_that_they_work_on(tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "asynchronous", CONF, 3))

    def later(steps: int) -> list[dict[str, Any]]:
        before = at_step(job)
        wait_for(lambda: at_step(job) >= before + steps)
        return events(job["run_dir"], "step")[before:]

    kill(job, "worker_3", signal.SIGSTOP)
    later(5)  # what it had sent already
    assert clients(later(60)) <= set(range(16))  # it does not come to hold all that may work at once
    kill(job, "worker_3", signal.SIGCONT)
    wait_for(lambda: clients(events(job["run_dir"], "step")[-1:]) & set(range(16, 24)))
    steps = events(job["run_dir"], "step")
    assert all(len(step["clients"]) == step["rows"] == 2 for step in steps)
    oldest, round_of_it = max((max(step["staleness"]), step["step"]) for step in steps)
    assert oldest >= 40  # made from a model of before it was slow, after many updates from newer ones
    assert not events(job["run_dir"], "gone")

    kill(job, "worker_2")
    wait_for(lambda: events(job["run_dir"], "reassigned"))
    before = at_step(job)
    wait_for(lambda: clients(events(job["run_dir"], "step")[before:]) == set(range(24)))  # the others answer for its own
    assert status(job)["state"] == "RUNNING"

    kill(job, "ps")
    assert wait_over("asynchronous") == 100
    assert manager("resume", "asynchronous").returncode == 0
    wait_for(lambda: events(job["run_dir"], "resumed"))
    [resumed] = events(job["run_dir"], "resumed")
    assert resumed["step"] > round_of_it
    before = at_step(job)
    wait_for(lambda: clients(events(job["run_dir"], "step")[before:]) == set(range(24)))
    assert manager("stop", "asynchronous").returncode == 0
    assert events(job["run_dir"], "evaluation")[-1]["top_1"] > 80
