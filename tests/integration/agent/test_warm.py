"""Simulations of a submit that are forked from one process: with the same bits, and as safe as those that begin cold."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path

from kuiper.agent import processes
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.stop import stop_all
from kuiper.cluster.submit import submit as submit_jobs
from kuiper.config.load import load
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import gate_at, trajectory, write_spec
from tests.support.series import seen

CONF = {"dataset": "iris", "model": "softmax", "algorithm": "parameter_server", "aggregator": "median",
        "num_workers": 4, "steps": 150, "eval_interval": 50, "checkpoint_interval": 5, "schedule": "paced"}


def cells(folder: Path, seeds: list[int], at_once: int, **conf: object) -> Path:
    return write_spec(folder, "cells", {**CONF, **conf}, 0, study={"grid": {"seed": seeds}, "parallel": at_once})


def submit(spec: Path) -> list[Job]:
    return submit_jobs(load(spec, simulate=True), simulate=True)


def parent_of(pid: int) -> int:
    found = processes.stat(pid)
    assert found is not None
    return found[1]


def pid_of(job: Job, name: str) -> int:
    pid: int = json.loads((job.run_dir / "ps" / name).read_text())["pid"]
    return pid


def states(jobs: list[Job]) -> list[State]:
    """The states of jobs that have all ended."""
    wait_for(lambda: all((job.run_dir / "ps" / "exit.json").exists() for job in jobs))
    wait_for(lambda: all(status.state.final and not status.alive for status in seen(jobs)))
    return [status.state for status in seen(jobs)]


def test_cells_outlive_the_process_that_they_are_forked_from(tmp_path: Path) -> None:
    spec = cells(tmp_path, [1, 2, 3, 4], at_once=2)
    gate = gate_at(spec, 100)
    jobs = submit(spec)
    wait_for(lambda: [status.state for status in seen(jobs)][:2] == [State.RUNNING] * 2)
    assert [status.state for status in seen(jobs)][2:] == [State.QUEUED] * 2
    agents = [pid_of(job, "agent.lock") for job in jobs[:2]]
    [warm] = {parent_of(pid) for pid in agents}
    assert b"kuiper.warm" in Path(f"/proc/{warm}/cmdline").read_bytes()
    # Each is found by its own marker, as one that began cold. A starting job also has brief children, such as `uname`.
    expected = [{agent, pid_of(job, "proc.json")} for job, agent in zip(jobs, agents, strict=False)]
    wait_for(lambda: expected == [{who["pid"] for who in processes.marked(KUIPER_RUN=job.run_id, KUIPER_PROCESS="ps")} for job in jobs[:2]])
    os.kill(warm, signal.SIGKILL)
    os.kill(pid_of(jobs[0], "proc.json"), signal.SIGKILL)
    gate.unlink()
    assert states(jobs) == [State.FAILED, *[State.SUCCEEDED] * 3]
    assert [job.job_name for job in resume(ledger.find("cells"))] == ["cells/seed=1"]  # only what is missing
    assert states(ledger.find("cells")) == [State.SUCCEEDED] * 4
    alone = forked.follow(write_spec(tmp_path, "alone", {**CONF, "seed": 2}, 0), simulate=True)
    assert trajectory(alone) == trajectory(jobs[1].run_dir)


def test_a_stop_of_all_leaves_no_process(tmp_path: Path) -> None:
    jobs = submit(cells(tmp_path, list(range(12)), at_once=3, steps=100_000))
    assert {status.state for status in stop_all(jobs, grace=1)} == {State.STOPPED}
    assert sum((job.run_dir / "ps" / "proc.json").exists() for job in jobs) <= 3
    wait_for(lambda: not processes.marked(KUIPER_TEST=os.environ["KUIPER_TEST"]))
