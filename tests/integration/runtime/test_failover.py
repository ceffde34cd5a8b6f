"""Jobs with `on_failure` survive the loss of ps and processes that hang, without anybody's help."""

import signal
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent.processes import marked
from kuiper.results.degraded import absences_in
from tests.support import forked
from tests.support.faults import kill, start, status, wait_for
from tests.support.jobs import events, follow, manager, only, own_choice, trajectory, wait_over, write_spec

COMMON = {"dataset": "iris", "model": "softmax", "engine": "sequential", "num_workers": 4, "batch_size": 8,
          "eval_interval": 5, "checkpoint_interval": 5, "schedule": "faults"}
STAR = {"algorithm": "parameter_server", "worker_momentum": 0.5, "steps": 20}
CLIENTS = {"clients_per_round": 4, "overcommit": 1.0, "local_steps": 2}
JOBS: dict[str, dict[str, Any]] = {
    "scaffold": {"algorithm": {"scaffold": CLIENTS}, "rounds": 20},
    "fedbuff": {"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 3, "local_steps": 2}}, "rounds": 20,
                "clock": "virtual", "devices": "lognormal"},
    "ad_psgd": {"algorithm": "ad_psgd", "topology": "ring", "steps": 20},
    "byzsgd": {"algorithm": {"byzsgd": {"asynchronous": False}}, "num_servers": 2, "aggregator": "median", "steps": 20},
}
# Each fault happens once, in the named process, just before it records that step.
FAULTS = """
import os, pathlib, signal, threading

from kuiper.record import Recorder

record = Recorder.step

def step(self, step, **values):
    for index, (name, at, fault) in enumerate({faults}):
        done = pathlib.Path({folder!r}, f"fault_{{index}}")
        if name == os.environ.get("KUIPER_PROCESS") and step >= at and not done.exists():
            done.touch()
            threading.Event().wait() if fault == "stuck" else os.kill(os.getpid(), getattr(signal, fault))
    record(self, step, **values)

if "KUIPER_PROCESS" in os.environ:
    Recorder.step = step

def faults(step, steps):
    return 1.0
"""


def with_faults(folder: Path, conf: dict[str, Any], faults: list[tuple[str, int, str]], **on_failure: Any) -> Path:
    own_choice(folder, "schedule", "faults", FAULTS.format(faults=faults, folder=str(folder)))
    servers = {"ps_ip": ["localhost:2"]} if "num_servers" in conf else {}
    return write_spec(folder, "job", COMMON | conf, 2, on_failure=on_failure, allow=["faults"], **servers)


def assert_undisturbed(job: dict[str, Any], spec: Path) -> None:
    assert not absences_in(Path(job["run_dir"]))
    assert trajectory(job["run_dir"]) == trajectory(forked.follow(spec, "job_name=alone", simulate=True))


@pytest.mark.parametrize("name", JOBS)
def test_the_loss_of_ps_changes_no_bit(name: str, tmp_path: Path) -> None:
    spec = with_faults(tmp_path, JOBS[name], [("ps", 13, "SIGKILL")], retry=1)
    job = follow(spec)
    assert [event["step"] for event in events(job["run_dir"], "resumed")] == [10]
    assert_undisturbed(job, spec)


def test_a_simulation_is_restarted(tmp_path: Path) -> None:
    spec = with_faults(tmp_path, STAR, [("ps", 13, "SIGKILL")], retry=1)
    job = follow(spec, "--simulate")
    assert [event["step"] for event in events(job["run_dir"], "resumed")] == [10]
    assert_undisturbed(job, spec)


def test_a_rollback_to_just_before_a_worker_lost_its_state(tmp_path: Path) -> None:
    """The worker has used its only restart, and must not have replaced checkpoint 10 with its fresh momentum."""
    spec = with_faults(tmp_path, STAR, [("worker_2", 11, "SIGKILL"), ("ps", 14, "SIGKILL")], retry=1)
    job = follow(spec)
    assert [event["step"] for event in events(job["run_dir"], "resumed")] == [10]
    assert status(job)["processes"][2]["reason"] == "started 3 times"
    assert_undisturbed(job, spec)


def test_only_the_process_that_hangs_is_killed(tmp_path: Path) -> None:
    """The peers wait for ps, and then ps and worker_1 wait for worker_2, each for longer than `hang`."""
    faults = [("ps", 7, "stuck"), ("worker_2", 13, "SIGSTOP")]
    spec = with_faults(tmp_path, {"algorithm": "choco", "compressor": "none", "steps": 20}, faults, retry=2, hang="2s")
    job = follow(spec)
    assert wait_over("job") == 0 and not marked(KUIPER_RUN=job["run_id"])
    ps, waiting, suspended = (process["reason"] for process in status(job)["processes"])
    assert ps == "started 3 times, killed after no progress for 2 s (on_failure.hang), continued from step 10"
    assert waiting == "started 3 times" and suspended.endswith("for 2 s (on_failure.hang)")
    assert_undisturbed(job, spec)


def test_a_hang_without_a_restart_fails_the_job_and_says_why(tmp_path: Path) -> None:
    done = manager("submit", str(with_faults(tmp_path, STAR, [("ps", 3, "stuck")], hang=1)), "--follow", "--json")
    assert done.returncode == 100 and only(done)["reason"] == "ps: signal 9: no progress for 1 s (on_failure.hang)"


def test_clients_move_while_their_process_restarts_and_then_move_back(tmp_path: Path) -> None:
    conf = COMMON | {"algorithm": {"fedavg": CLIENTS}, "rounds": 100_000, "eval_interval": 1000, "schedule": "paced"}
    job = start(write_spec(tmp_path, "job", conf, 2, on_failure={"retry": 1}))
    run_dir = job["run_dir"]
    kill(job, "worker_2", signal.SIGKILL)
    wait_for(lambda: events(run_dir, "joined"))
    [moved], [joined] = events(run_dir, "reassigned"), events(run_dir, "joined")
    wait_for(lambda: events(run_dir, "step", "worker_1")[-1]["step"] > joined["step"] + 3)
    assert manager("stop", "job").returncode == 0
    rounds = events(run_dir, "step")
    assert moved["nodes"] == joined["nodes"] == [2, 3] and sum(len(one["clients"]) < 4 for one in rounds) <= 1
    for worker in ("worker_1", "worker_2"):
        answered = [one["nodes"] for one in events(run_dir, "step", worker) if one["step"] == joined["step"] + 2]
        assert sum(answered) == 2
