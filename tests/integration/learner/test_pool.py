"""A simulation on several cores: the same bits, and no process outlives it or is waited for in vain."""

import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from kuiper.data.make import make
from tests.support import forked
from tests.support.families import COMMON, FAMILIES
from tests.support.faults import start, status, wait_for
from tests.support.fork_server import real_pid
from tests.support.jobs import events, manager, only, trajectory, write_spec

LONG = {"dataset": "digits", "model": "mlp", "algorithm": "parameter_server", "num_workers": 6, "steps": 100_000,
        "eval_interval": 1000, "batch_size": 8, "pool": 2, "schedule": "paced"}


@pytest.mark.parametrize("family", ["adam_trimmed_mean_optimal_alie", "gossiping_sgd", "fedavg", "fedprox", "fedavg_backdoor"])
def test_a_pool_changes_no_bit(family: str, tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "a", {**COMMON, **FAMILIES[family]}, 0)
    alone, pooled = (forked.follow(spec, f"pool={count}", simulate=True) for count in ("null", 2))
    assert trajectory(pooled) == trajectory(alone)


def test_nor_does_it_with_the_batched_engine(tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES["fedavg"], "model": {"mlp": {"hidden": [4000]}}, "engine": "batched"}
    spec = write_spec(tmp_path, "a", conf, 0)
    alone, pooled = (forked.follow(spec, f"pool={count}", simulate=True) for count in ("null", 3))
    assert trajectory(pooled) == trajectory(alone)


def test_nor_where_nodes_are_clients_of_texts_with_hidden_tokens(tmp_path: Path) -> None:
    """Samples, their clients and the draws of hidden tokens are the same in every process."""
    spec = make("user_texts", tmp_path / "data")
    common = (f"log_path={tmp_path / 'logs'}", "dataset.predict=masked", "rounds=3", "eval_interval=1", "algorithm.overcommit=1.3")
    alone, pooled = (forked.follow(spec, *common, f"pool={count}", simulate=True) for count in ("null", 2))
    assert trajectory(pooled) == trajectory(alone)
    first, *_, last = events(alone, "evaluation")
    assert last["perplexity"] < first["perplexity"]


def state_and_parent(pid: int) -> tuple[str, int]:
    try:
        state, parent, *_ = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (OSError, ValueError):
        return "X", 0
    return state, int(parent)


def have_ended(pids: list[int]) -> bool:
    return all(state_and_parent(pid)[0] in "XZ" for pid in pids)


def members(job: dict[str, Any]) -> list[int]:
    """Wait until a job has two workers, and return their pids."""
    parent = real_pid(json.loads((Path(job["run_dir"]) / "ps" / "proc.json").read_text())["pid"])

    def children() -> list[int]:
        return [int(name) for name in os.listdir("/proc") if name.isdigit() and state_and_parent(int(name))[1] == parent]

    wait_for(lambda: len(children()) == 2)
    return children()


def test_a_pool_dies_with_its_parent(tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "orphans", LONG, 0, mode="simulate"))
    workers = members(job)
    proc = json.loads((Path(job["run_dir"]) / "ps" / "proc.json").read_text())
    os.kill(proc["pid"], signal.SIGKILL)
    wait_for(lambda: not processes.marked(KUIPER_RUN=job["run_id"]) and have_ended(workers))
    assert status(job)["state"] == "FAILED"


def test_stop_leaves_nothing_of_a_pool(tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "stopped", LONG, 0, mode="simulate"))
    workers = members(job)
    stopped = manager("stop", "stopped", "--json")
    assert only(stopped)["state"] == "STOPPED"
    assert not processes.marked(KUIPER_RUN=job["run_id"])
    wait_for(lambda: have_ended(workers))
    assert not events(job["run_dir"], "end")


def test_only_a_simulation_has_a_pool(tmp_path: Path) -> None:
    refused = manager("check", str(write_spec(tmp_path, "a", LONG, 2)))
    assert refused.returncode == 3 and "only a simulation has one" in refused.stdout + refused.stderr
