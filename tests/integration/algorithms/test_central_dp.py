"""Central differential privacy with the system's randomness, in real processes and in a study."""

import json
from pathlib import Path

import pytest

from kuiper.privacy.accountant import epsilon_of
from tests.support.faults import at_step, kill, start, wait_for
from tests.support.jobs import events, gate_at, manager, wait_over, write_spec

CONF = {
    "algorithm": {"fedavg": {"clients_per_round": 1, "overcommit": 1, "weighting": "uniform", "local_steps": 1}},
    "central_dp": {"gaussian": {"clip": 0.1, "noise": 4.0, "randomness": "system"}},
    "num_workers": 40, "dataset": "digits", "model": "softmax", "batch_size": 8, "seed": 1}


def test_a_lost_worker_costs_nothing_and_a_killed_server_its_repeated_rounds(tmp_path: Path) -> None:
    conf = {**CONF, "rounds": 200, "checkpoint_interval": 60, "schedule": "paced", "eval_interval": 200}
    spec = write_spec(tmp_path, "job", conf, 2, on_failure={"tolerate": 1})
    gate = gate_at(spec, 150)
    job = start(spec)
    kill(job, "worker_1")
    ended = Path(job["run_dir"], "ps", "exit.json")
    wait_for(lambda: at_step(job) > 62 or ended.exists())
    assert not ended.exists(), Path(job["run_dir"], "ps", "log").read_text()
    kill(job, "ps")
    gate.unlink()
    assert wait_over("job")
    before = json.loads(Path(job["run_dir"], "ps", "privacy.json").read_text())["rounds"]
    assert before >= at_step(job)
    resumed = manager("resume", "job", "--follow")
    assert resumed.returncode == 0, resumed.stdout + resumed.stderr
    [checkpoint], last = events(job["run_dir"], "resumed"), events(job["run_dir"], "step")[-1]
    assert last["epsilon"] == pytest.approx(epsilon_of(4.0, 1 / 40, before + 200 - checkpoint["step"], 1e-5))


def test_a_study_does_not_spend_privacy_again_on_finished_runs(tmp_path: Path) -> None:
    conf = {**CONF, "rounds": 2, "central_dp": {"gaussian": {"noise": 0}}}
    study = {"grid": {"central_dp.randomness": ["seed", "system"]}}
    spec = str(write_spec(tmp_path, "study", conf, 0, mode="simulate", study=study))
    assert manager("submit", spec, "--follow").returncode == 0
    planned = json.loads(manager("plan", spec, "--json").stdout)
    assert [(job["privacy"]["randomness"], job["need"], job["because"]) for job in planned] == [
        ("seed", "done", ""), ("system", "done", "")]
