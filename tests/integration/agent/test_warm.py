"""Simulations of a submit that are forked from one process: with the same bits, and as safe as those that begin cold."""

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
from kuiper.cluster.watch.watcher import Watcher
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


OWN_MODEL = """
import gc, os, sys
from torch import nn

EARLIER = [name for name in ("first", "second", "third") if name in sys.modules]
NOTES = open("notes.txt", "w")  # It is never closed.


def model(helper):
    print(EARLIER, __import__(helper).NAME, open(f"{helper}.txt").read(), os.path.dirname(sys.modules[helper].__file__) == os.getcwd(), file=NOTES)
    if helper == "third":
        gc.freeze()
    return nn.Sequential(nn.Linear(4, 8), nn.ReLU(), nn.Linear(8, 3))
"""


def test_a_job_with_its_own_code_gets_only_its_own_modules(tmp_path: Path) -> None:
    helpers = ["first", "second", "third"]
    (tmp_path / "net.py").write_text(OWN_MODEL)
    for name in helpers:
        (tmp_path / f"{name}.py").write_text(f"NAME = {name!r}")
        (tmp_path / f"{name}.txt").write_text(name)
    conf = {**CONF, "model": {"_target_": "net.model", "helper": "second"}, "steps": 5, "schedule": "constant"}
    study = {"grid": {"model.helper": helpers}, "parallel": 1}
    jobs = submit(write_spec(tmp_path, "cells", conf, 0, study=study, allow=["net"]))
    assert states(jobs) == [State.SUCCEEDED] * 3
    for job, name in zip(jobs, helpers, strict=True):
        [notes] = (job.run_dir / "work").rglob("notes.txt")
        assert set(notes.read_text().splitlines()) == {f"[] {name} {name} True"}
        used = json.loads((job.run_dir / "ps" / "used.json").read_text())["snapshot"]
        assert {each for each in used if not each.endswith("/")} == {"spec/net.py", f"spec/{name}.py", f"spec/{name}.txt"}
    alone = forked.follow(write_spec(tmp_path, "alone", conf, 0, allow=["net"]), simulate=True)
    assert trajectory(alone) == trajectory(jobs[1].run_dir)


def test_the_parent_does_not_import_a_module_that_hides_one_of_a_library(tmp_path: Path, monkeypatch) -> None:
    """The parent's trial of this job imports `numba`, which tries to import `coverage`."""
    (tmp_path / "coverage.py").write_text("import os\nopen(os.environ['IMPORTS'], 'a').write(os.getcwd() + '\\n')\nraise ImportError")
    (tmp_path / "net.py").write_text("from torch import nn\ntry:\n    import coverage\nexcept ImportError:\n    pass\ndef model():\n    return nn.Linear(4, 3)")
    monkeypatch.setenv("IMPORTS", str(tmp_path / "logs" / "imports"))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.syspath_prepend(tmp_path)
    conf = {**CONF, "model": {"_target_": "net.model"}, "steps": 5, "schedule": "constant"}
    jobs = submit(write_spec(tmp_path, "cells", conf, 0, study={"grid": {"seed": [1, 2]}, "parallel": 1}, allow=["net"]))
    assert states(jobs) == [State.SUCCEEDED] * 2
    folders = (tmp_path / "logs" / "imports").read_text().splitlines()
    after_check = {each for each in folders if "/kuiper-check-" not in each}  # `submit` first imports net.py in a scratch folder.
    assert after_check == {str(job.run_dir / "work" / "project") for job in jobs}


def test_a_pause_of_a_watch_ends_with_the_last_job(tmp_path: Path) -> None:
    spec = cells(tmp_path, [1, 2], at_once=1)
    gate = gate_at(spec, 100)
    jobs = submit(spec)
    watcher = Watcher(jobs)
    watcher.refresh()
    assert not watcher.pause(0.05)
    gate.unlink()
    assert watcher.pause(3600)
    assert not watcher.pause(0.05)
    assert [status.state for status in watcher.refresh()] == [State.SUCCEEDED] * 2


def test_a_stop_of_all_leaves_no_process(tmp_path: Path) -> None:
    jobs = submit(cells(tmp_path, list(range(12)), at_once=3, steps=100_000))
    assert {status.state for status in stop_all(jobs, grace=1)} == {State.STOPPED}
    assert sum((job.run_dir / "ps" / "proc.json").exists() for job in jobs) <= 3
    wait_for(lambda: not processes.marked(KUIPER_TEST=os.environ["KUIPER_TEST"]))
