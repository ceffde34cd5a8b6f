"""With `recover` as its only setting for failures, a disturbed job ends with the result of an undisturbed simulation."""

import json
from pathlib import Path
from typing import Any

import pytest

from kuiper.record.checkpoints import CheckpointManager
from tests.support import forked
from tests.support.families import FAULTY
from tests.support.jobs import events, follow, manager, only, own_choice, trajectory, wait_over, write_spec
from tests.support.simulating import simulate

CONF = {"dataset": "digits", "model": "softmax", "engine": "sequential", "num_workers": 4, "batch_size": 8,
        "eval_interval": 10, "schedule": "faulty"}
STEPS, ROUNDS = {"steps": 30}, {"rounds": 30}
COHORT = {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 2}
JOBS: dict[str, dict[str, Any]] = {
    "momentum": {**STEPS, "algorithm": "parameter_server", "worker_momentum": 0.5},
    "stateless": {**STEPS, "algorithm": "parameter_server"},
    "scaffold": {**ROUNDS, "algorithm": {"scaffold": COHORT}, "clock": "virtual"},
    "d_psgd": {**STEPS, "algorithm": "d_psgd", "topology": "ring"},
    "diloco": {**STEPS, "algorithm": {"diloco": {"local_steps": 6, "fragments": 2, "delay": 1, "mixing": 0.5}}},
    "byzsgd": {**STEPS, "algorithm": {"byzsgd": {"asynchronous": False, "variant": "median"}}, "num_servers": 2},
}
# One process gets SIGTERM at a step. Steps then take time, so that the job cannot end before the others know.
TERMINATED = """
import os, pathlib, signal, sys, time

def faulty(step, steps):
    if sys.argv[0] == "kuiper.run" and sys.argv[-1] != "resume":
        time.sleep(0.15 if step >= 7 or {paced} else 0)
        done = pathlib.Path(sys.argv[1], "terminated")
        if step >= 7 and sys.argv[2] == "{rank}" and not done.exists():
            done.touch()
            os.kill(os.getpid(), signal.SIGTERM)
    return 1.0
"""
RAISES = """
import os

def faulty(step, steps):
    if step == 12 and os.environ.get("KUIPER_PROCESS") == {at!r}:
        raise {error}("of the test")
    return 1.0
"""


def spec_of(folder: Path, name: str, source: str, **recover: Any) -> Path:
    own_choice(folder, "schedule", "faulty", source)
    servers = {"ps_ip": ["localhost:2"]} if "num_servers" in JOBS[name] else {}
    return write_spec(folder, "job", CONF | JOBS[name], 2, recover=recover or True, allow=["faulty"], **servers)


def undisturbed(folder: Path, name: str) -> dict[str, Any]:
    return trajectory(simulate(folder / "alone", CONF | JOBS[name] | {"schedule": "constant"}))


def ends(run_dir: str) -> dict[str, dict[str, Any]]:
    return {path.parent.name: json.loads(path.read_text()) for path in Path(run_dir).glob("*/exit.json")}


@pytest.mark.parametrize(("name", "rank"), [("momentum", 0), ("stateless", 0), ("scaffold", 1), ("d_psgd", 2), ("diloco", 1), ("byzsgd", 0)])
def test_a_stop_of_any_process_leaves_a_checkpoint_that_all_have(name: str, rank: int, tmp_path: Path) -> None:
    job = forked.Forked(spec_of(tmp_path, name, TERMINATED.format(rank=rank, paced=name in ("d_psgd", "byzsgd"))))
    assert job.codes[0] == 143, forked.logs(job.run_dir)
    [[step]] = {tuple(CheckpointManager(folder).undamaged()) for folder in job.run_dir.glob("*/checkpoint")}
    assert 7 < step < 30
    log = (job.run_dir / ("ps" if rank == 0 else f"worker_{rank}") / "log").read_text()
    assert '"level": 40' not in log  # the process that was asked to stop expects the end of the others
    job.resume()
    assert [event["step"] for event in events(job.run_dir, "resumed")] == [step]
    assert trajectory(job.run_dir) == undisturbed(tmp_path, name)


@pytest.mark.parametrize(("name", "at", "faults"), [
    ("momentum", "ps", [(15, "worker_1")]),
    ("scaffold", "worker_2", [(15, "worker_1")]),
    ("d_psgd", "worker_2", [(10, "error"), (20, "ps")]),
])
def test_any_loss_rolls_back_to_a_checkpoint_by_time(name: str, at: str, faults: list[Any], tmp_path: Path) -> None:
    """Each attempt writes a checkpoint after its first step, which makes up for the one restart that is allowed."""
    source = FAULTY.format(faults=faults, at=at, logs=str(tmp_path / "logs"))
    job = follow(spec_of(tmp_path, name, source, every=0.001, attempts=1))
    assert {end["attempts"] for end in ends(job["run_dir"]).values()} == {len(faults) + 1}
    assert events(job["run_dir"], "resumed")[-1]["step"] >= len(faults) and not job["degraded"]
    assert trajectory(job["run_dir"]) == undisturbed(tmp_path, name)
    assert CheckpointManager(Path(job["run_dir"], "worker_1", "checkpoint")).undamaged()[0] == 30


def test_the_same_exception_at_the_same_step_ends_the_job(tmp_path: Path) -> None:
    done = manager("submit", str(spec_of(tmp_path, "d_psgd", RAISES.format(at="worker_2", error="ValueError"))), "--follow", "--json")
    assert done.returncode == wait_over("job") == 100 and "ValueError: of the test" in only(done)["reason"]
    assert "tolerates" not in only(done)["reason"] and "error of worker_2: ValueError: of the test" in done.stderr
    found = ends(only(done)["run_dir"])
    assert found["worker_2"]["error_cause"] == "repeated" and {end["attempts"] for end in found.values()} == {2}


REPLACES = """
import copy

def update(model, batches, step):
    for parameter in model.parameters():
        parameter.data *= 0.9
    if step == 12:
        layer = next(each for each in model.modules() if hasattr(each, "weight"))
        layer.weight = copy.deepcopy(layer.weight)
"""


def test_the_same_refusal_of_the_users_code_ends_the_job(tmp_path: Path) -> None:
    (tmp_path / "replaces.py").write_text(REPLACES)
    conf = CONF | ROUNDS | {"algorithm": {"fedavg": COHORT}, "schedule": "constant", "local_update": {"_target_": "replaces.update"}}
    done = manager("submit", str(write_spec(tmp_path, "job", conf, 1, recover=True, allow=["replaces"])), "--follow", "--json")
    assert done.returncode == wait_over("job") == 100 and "replaced the parameter" in only(done)["reason"]
    assert ends(only(done)["run_dir"])["worker_1"]["error_cause"] == "repeated"
    assert Path(only(done)["run_dir"], "ps", "log").read_text().count("training begins") == 2


def test_no_process_restarts_once_the_attempts_are_used_up(tmp_path: Path) -> None:
    """An OSError may be the host's fault, so it does not count as a repeated exception."""
    spec = spec_of(tmp_path, "d_psgd", RAISES.format(at="worker_2", error="OSError"), attempts=1)
    done = manager("submit", str(spec), "--follow", "--json")
    assert done.returncode == wait_over("job") == 100 and "worker_2: exit code 1: OSError" in only(done)["reason"]
    assert {end["attempts"] for end in ends(only(done)["run_dir"]).values()} == {2}
    failures = json.loads(Path(only(done)["run_dir"], "ps", "proc.json").read_text())["failures"]
    assert failures == {"checkpoint": 0, "blamed": [["worker_2"]]}
