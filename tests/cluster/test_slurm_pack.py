"""Studies whose simulations share a few Slurm jobs: `launcher.slurm.pack`."""

import json
import re
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.jobs import nothing_left, submit
from tests.cluster.sites import Site
from tests.cluster.slurm_lab import SlurmLab
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, own_choice, trajectory, write_spec

pytestmark = pytest.mark.slurm
TINY = {"dataset": "iris", "model": "softmax", "algorithm": "parameter_server", "num_workers": 2, "batch_size": 4, "steps": 1}
PACED = {**TINY, "schedule": "paced", "steps": 1_000_000, "checkpoint_interval": 1000}
SLOW = """
import os, time

def paced(step, steps):
    time.sleep(0.3 * os.path.exists({file!r}))
    return 1 / (1 + step)
"""
step = Site().step


def spec(folder: Path, conf: dict[str, Any], seeds: int, retry: int = 0, **options: Any) -> Path:
    return write_spec(folder, "grid", {**conf, "seed": list(range(1, seeds + 1))}, 0, ps_ip=[], study={"on_workers": True},
                      launcher={"slurm": options}, on_failure={"retry": retry})


def output(*words: str) -> str:
    done = manager(*words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def states() -> list[str]:
    return [job["state"] for job in json.loads(manager("status", "grid", "--json").stdout)]


def allocations(lab: SlurmLab) -> list[str]:
    return lab.run("squeue", "-h", "-S", "i", "-o", "%i").split()


@pytest.mark.parametrize("count", [60, 200])
def test_many_jobs_finish_under_a_limit_of_4_submitted_jobs(count: int, accounted: SlurmLab, tmp_path: Path) -> None:
    accounted.run("sacctmgr", "-i", "modify", "user", "root", "set", "MaxSubmitJobs=4")
    wait_for(lambda: re.search(r"MaxSubmitJobs=4\b", accounted.run("scontrol", "show", "assoc_mgr")))
    jobs = submit(spec(tmp_path, TINY, count, pack=5))
    assert len(allocations(accounted)) == 4  # the fifth was refused; two of them have no node until the others end
    output("wait", "grid")
    assert Counter(states()) == {"SUCCEEDED": count}
    assert all(len(events(job["run_dir"], "step")) == 1 for job in jobs)
    assert {json.loads(Path(job["run_dir"], "environment.json").read_text())["hostname"] for job in jobs} == {"n0", "n1"}
    wait_for(lambda: not allocations(accounted))
    output("clean", "grid", "--yes")
    assert not (tmp_path / "logs" / "grid").exists()


@pytest.mark.usefixtures("forked_jobs")
@pytest.mark.parametrize("event", ["time limit", "default checkpoints", "preemption", "lost node"])
def test_jobs_continue_bitwise_equal_in_a_requeued_allocation(event: str, slurm: SlurmLab, tmp_path: Path) -> None:
    conf, slow = {**PACED, "steps": 100, "eval_interval": 50}, tmp_path / "slow"
    conf["checkpoint_interval"] = 2 if event == "lost node" else 1000  # the others leave time to write one
    at_limit = event not in ("preemption", "lost node")
    if event == "default checkpoints":
        del conf["checkpoint_interval"]
    path = spec(tmp_path, conf, 2, retry=int(not at_limit), pack=1)
    local = write_spec(tmp_path, "local", {**conf, "seed": 1}, 0)
    own_choice(tmp_path, "schedule", "paced", SLOW.format(file=str(slow)))
    slow.touch()
    first, second = submit(path)
    wait_for(lambda: step(first) >= 4)
    [number] = allocations(slurm)
    if at_limit:
        slurm.run("scancel", "--signal=USR1", "--batch", number)  # as Slurm does before the limit
    elif event == "preemption":
        slurm.run("scontrol", "create", "PartitionName=urgent", "Nodes=ALL", "PriorityTier=2")
        slurm.run("srun", "--partition=urgent", f"--nodes={len(slurm.nodes)}", "true")
    else:
        slurm.fail(slurm.run("squeue", "-h", "-o", "%N"))
    wait_for(lambda: slurm.run("squeue", "-h", "-o", "%T") == "PENDING")
    wait_for(lambda: states() == ["QUEUED", "QUEUED"])
    assert 4 <= step(first) < 100 and step(second) == 0
    slow.unlink()
    slurm.run("scontrol", "update", f"JobId={number}", "StartTime=now+2")  # a node refuses a start in the same second
    output("wait", "grid")
    assert len(events(first["run_dir"], "resumed")) == 1
    plain = submit(local, "--simulate")
    output("wait", "local")
    assert trajectory(first["run_dir"]) == trajectory(plain["run_dir"])


@pytest.mark.usefixtures("forked_jobs")
def test_a_default_checkpoint_that_lacks_a_global_is_left_to_the_user(slurm: SlurmLab, tmp_path: Path) -> None:
    path = spec(tmp_path, {**TINY, "schedule": "paced", "steps": 1_000_000}, 2, pack=1)
    counting = SLOW.format(file=str(path)).replace("    return", "    calls[0] += 1\n    return") + "calls = [0]\n"
    own_choice(tmp_path, "schedule", "paced", counting)
    first, _ = submit(path)
    wait_for(lambda: step(first) >= 4)
    slurm.run("scancel", "--signal=USR1", "--batch", *allocations(slurm))
    wait_for(lambda: states() == ["FAILED", "QUEUED"])
    shown = manager("status", "grid").stdout
    assert "calls changes during training" in shown and f"resume {first['run_id']}" in shown
    output("stop", "grid")


@pytest.mark.usefixtures("forked_jobs")
def test_commands_on_packed_jobs(slurm: SlurmLab, tmp_path: Path) -> None:
    jobs = submit(spec(tmp_path, PACED, 2, pack=1))
    wait_for(lambda: step(jobs[0]) > 0)
    [number] = allocations(slurm)
    assert states() == ["RUNNING", "QUEUED"] and "waits for room" in output("status", "grid/seed=2")
    assert output("logs", "grid/seed=1")

    output("stop", "grid/seed=1")
    wait_for(lambda: step(jobs[1]) > 0)
    output("resume", "grid/seed=1")
    output("submit", str(spec(tmp_path, PACED, 3, pack=1)))
    other = manager("submit", str(spec(tmp_path, PACED, 4, pack=1, time="1h")))
    assert other.returncode == 5 and "other options" in other.stderr
    assert states() == ["QUEUED", "RUNNING", "QUEUED", "FAILED"] and allocations(slurm) == [number]

    slurm.run("scancel", number)
    assert manager("wait", "grid").returncode == 100
    assert states()[:3] == ["STOPPED"] * 3
    before = step(jobs[1])
    output("resume", "grid/seed=2")  # the others, which come first, must not start with it
    wait_for(lambda: step(jobs[1]) > before)
    output("resume", "grid/seed=3")
    assert states()[:3] == ["STOPPED", "RUNNING", "QUEUED"]

    output("stop", "grid")
    assert states()[:3] == ["STOPPED"] * 3
    wait_for(lambda: not allocations(slurm))
    for job in jobs:
        nothing_left(job)


@pytest.mark.usefixtures("forked_jobs")
def test_waiting_jobs_end_with_their_allocations(slurm: SlurmLab, tmp_path: Path) -> None:
    submit(spec(tmp_path, PACED, 3, pack=2, extra=["--hold"]))
    assert len(allocations(slurm)) == 2 and "JobHeld" in output("status", "grid/seed=3")
    output("stop", "grid")
    assert not allocations(slurm)

    output("resume", "grid")
    cancelled, failing = allocations(slurm)
    slurm.run("scancel", cancelled)
    assert states() == ["QUEUED"] * 3
    slurm.run("scontrol", "release", failing)
    wait_for(lambda: states()[0] == "RUNNING")
    slurm.fail(slurm.run("squeue", "-h", "-o", "%N"))
    assert manager("wait", "grid").returncode == 100 and states() == ["LOST"] * 3
