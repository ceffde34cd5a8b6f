"""The background watcher of jobs on this machine."""

import json
import signal
from pathlib import Path

import pytest

import kuiper
from kuiper.agent import processes
from kuiper.agent.files import read
from kuiper.cluster.runs import ledger
from tests.support.faults import wait_for
from tests.support.jobs import manager, write_spec

CONF = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 4, "self_check": False}


def has_ended(run_dir: Path) -> bool:
    return "ended" in json.loads((run_dir / "watcher.json").read_text())


def recorded(run_dir: Path, name: str = "proc.json") -> dict | None:
    """The process of rank 0, or with "agent.lock" its agent."""
    return read(str(run_dir / "ps"), name)


def test_it_drives_a_search_that_reuses_a_run(tmp_path: Path) -> None:
    conf = {**CONF, "validation": 0.2}
    assert manager("submit", str(write_spec(tmp_path, "earlier", {**conf, "optimizer.lr": 0.3, "seed": 0}, 0, mode="simulate")), "--follow").returncode == 0
    study = {"grid": {"seed": [0, 1]}, "search": {"space": {"optimizer.lr": [1e-6, 0.3]}, "race": True, "by": "validation_loss"}}
    done = manager("submit", str(write_spec(tmp_path, "s", conf, 0, mode="simulate", study=study, recover=True)))
    assert done.returncode == 0 and "only while it is watched" not in done.stderr
    own = [job for job in ledger.find("s") if job.series]
    assert len(own) == 3 and not ledger.find("earlier")[0].paths.watcher.exists()
    wait_for(lambda: has_ended(own[0].run_dir), 120)
    trained = [job.job_name for job in own if job.paths.process("ps").training_perf.exists()]
    assert trained == ["s/lr=1e-06,seed=0", "s/lr=0.3,seed=1"]


def test_it_shares_the_attempts_with_the_agent(tmp_path: Path) -> None:
    """Every start hangs, and is killed: alone, then with its agent, then alone again."""
    starts = tmp_path / "starts"
    hangs = [f"test $KUIPER_PROCESS = ps || exit 0; echo >> '{starts}'; sleep 987"]
    job = kuiper.submit(write_spec(tmp_path, "job", CONF, 0, mode="simulate", setup_commands=hangs, recover={"attempts": 2}))
    for number, with_agent in enumerate([False, True, False], 1):
        wait_for(lambda: starts.exists() and starts.read_text() == "\n" * number and not ledger.find("job")[0].submitter, 60)
        wait_for(lambda: processes.alive(recorded(job.run_dirs[0])), 60)  # The agent records it after its start.
        victims = processes.marked(KUIPER_RUN=job.run_ids[0]) if with_agent else [recorded(job.run_dirs[0])]
        for who in victims:
            processes.send(who, signal.SIGKILL)
    with pytest.raises(kuiper.errors.JobFailed):
        job.wait()
    log = (job.run_dirs[0] / "watcher.log").read_text()
    assert starts.read_text() == "\n" * 3 and has_ended(job.run_dirs[0])
    assert "(2 of 2)" in log and "starts from the beginning" in log and "no attempt is left" in log


def kill_all_but_a_child(tmp_path: Path, conf: dict = CONF, **keys: object) -> tuple:
    """Submit a job whose first start hangs, and kill that process with its agent. Return the job and the orphan."""
    child = tmp_path / "child"
    hangs = [f"test $KUIPER_PROCESS = ps || exit 0; test -e '{child}' || {{ sleep 987 & echo $! > '{child}'; wait; }}"]
    job = kuiper.submit(write_spec(tmp_path, "job", conf, 0, mode="simulate", setup_commands=hangs, **keys))
    wait_for(lambda: child.exists() and child.read_text().endswith("\n"), 60)
    orphan = processes.identity(int(child.read_text()))
    victims = [recorded(job.run_dirs[0], "agent.lock"), recorded(job.run_dirs[0])]
    assert orphan and all(processes.send(who, signal.SIGKILL) for who in victims)
    wait_for(lambda: not any(map(processes.alive, victims)), 60)
    return job, orphan


def test_it_ends_the_orphans_of_a_process_that_died_with_its_agent(tmp_path: Path) -> None:
    job, orphan = kill_all_but_a_child(tmp_path, recover={"attempts": 1})
    job.wait()
    log = (job.run_dirs[0] / "watcher.log").read_text()
    assert not processes.alive(orphan) and "(1 of 1)" in log and "failed" not in log
    assert (job.run_dirs[0] / "ps" / "training_perf").exists()


def test_without_it_resume_names_the_orphan_and_stop_ends_it(tmp_path: Path) -> None:
    _, orphan = kill_all_but_a_child(tmp_path, {**CONF, "checkpoint_interval": 2})
    refused = manager("resume", "job")
    assert refused.returncode and f"on localhost: pid {orphan['pid']}" in refused.stderr and "stop it first" in refused.stderr
    assert manager("stop", "job").returncode == 0 and not processes.alive(orphan)
    assert manager("resume", "job").returncode == manager("wait", "job").returncode == 0
