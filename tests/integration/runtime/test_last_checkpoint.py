"""The default checkpoints of the last step and of a stop, and the rules that skip one."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from kuiper.config import compose
from kuiper.config.load import load
from kuiper.runtime import checkpoint_timer
from kuiper.runtime.checkpoint_policy import CheckpointPolicy
from kuiper.runtime.checkpoint_timer import CheckpointTimer
from kuiper.runtime.pulse import Pulse
from tests.support import forked
from tests.support.continuing import result
from tests.support.jobs import events, manager, only, own_choice, trajectory, write_spec
from tests.support.resuming import run_config

CONF = {"dataset": "digits", "model": "softmax", "num_workers": 4, "batch_size": 8, "eval_interval": 5, "clock": "virtual"}
FEDERATED = {"clients_per_round": 2, "local_steps": 1}
JOBS = {
    "fedavg": {**CONF, "rounds": 7, "algorithm": {"fedavg": FEDERATED}},
    "scaffold": {**CONF, "rounds": 7, "algorithm": {"scaffold": FEDERATED}},
    "momentum": {**CONF, "steps": 7, "algorithm": "parameter_server", "worker_momentum": 0.5},
    "d_psgd": {**CONF, "steps": 7, "algorithm": "d_psgd", "topology": "ring"},
}


def finished(*words):
    return Path(only(manager(*words, "--follow", "--json"))["run_dir"])


@pytest.mark.parametrize(("name", "processes"), [("fedavg", 0), ("scaffold", 0), ("scaffold", 2), ("momentum", 2), ("d_psgd", 2)])
def test_a_finished_job_trains_longer_and_forks_like_an_uninterrupted_one(name, processes, tmp_path):
    spec = write_spec(tmp_path, "job", JOBS[name], processes, **({} if processes else {"mode": "simulate"}))
    longer = "rounds=12" if "rounds" in JOBS[name] else "steps=12"
    run_dir, whole = finished("submit", str(spec)), finished("submit", str(spec), longer, "job_name=whole")
    fork = finished("fork", "job", longer)
    assert finished("resume", "job", longer) == run_dir
    for continued in (run_dir, fork):
        assert [event["step"] for event in events(continued, "resumed")] == [7]
        assert result(continued)["model.safetensors"] == result(whole)["model.safetensors"]
    assert trajectory(run_dir)["evaluations"] == trajectory(whole)["evaluations"]
    assert {path.name for path in run_dir.glob("*/checkpoint/*.checkpoint")} == {"12.checkpoint"}


def test_the_best_model_of_a_longer_run_ignores_the_evaluation_of_its_earlier_end(tmp_path):
    own_choice(tmp_path, "schedule", "turning", "def turning(step, steps):\n    return 1.0 if step < 7 else -50.0\n")
    conf = JOBS["momentum"] | {"save_model": "best", "schedule": "turning", "validation": 0.2}
    spec = write_spec(tmp_path, "job", conf, 0, mode="simulate", allow=["turning"])
    run_dir, whole = finished("submit", str(spec)), finished("submit", str(spec), "steps=8", "job_name=whole")
    assert [json.loads((each / "ps" / "model.json").read_text())["step"] for each in (run_dir, whole)] == [7, 5]
    finished("resume", "job", "steps=8")
    assert result(run_dir)["model.safetensors"] == result(whole)["model.safetensors"]


def test_a_schedule_that_depends_on_the_length_is_refused(tmp_path):
    finished("submit", str(write_spec(tmp_path, "job", JOBS["momentum"] | {"schedule": "cosine"}, 0, mode="simulate")))
    refused = manager("resume", "job", "steps=12")
    assert refused.returncode == 3 and "cosine" in refused.stderr and "fork" in refused.stderr


def test_the_jobs_of_a_study_keep_no_checkpoint(tmp_path):
    run_dir = finished("submit", str(write_spec(tmp_path, "job", JOBS["fedavg"], 0, mode="simulate", study={"grid": {"seed": [1]}})))
    refused = manager("resume", "job", "rounds=12")
    assert not (run_dir / "ps" / "checkpoint").exists() and refused.returncode == 3 and "study" in refused.stderr


def test_a_last_checkpoint_that_takes_too_long_is_skipped(tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoint_timer, "BYTES_PER_SECOND", 1.0)
    config = compose.compose(load(write_spec(tmp_path, "job", JOBS["momentum"], 0), simulate=True), True, "run")
    folder = run_config(config, tmp_path / "run") / "ps"
    assert not (folder / "checkpoint").exists() and "1% of the job's time" in (folder / "skipped_checkpoint.json").read_text()


# The processes of some ranks have so many bytes of free disk. One may be stopped after step 4.
SMALL_DISK = """
import os, shutil, signal, sys, types

def small(step, steps):
    if sys.argv[0] == "kuiper.run" and sys.argv[2] in "{ranks}":
        shutil.disk_usage = lambda _: types.SimpleNamespace(free={free})
        if {stops} and step == 4 and '"step": 3,' in open(sys.argv[1] + "/ps/metrics.jsonl").read():
            os.kill(os.getpid(), signal.SIGTERM)
    return 1.0
"""


def on_small_disk(folder, processes, conf, **values):
    own_choice(folder, "schedule", "small", SMALL_DISK.format(**values))
    return write_spec(folder, "job", conf | {"schedule": "small"}, processes, allow=["small"])


def test_a_job_is_not_continued_if_a_worker_has_skipped_its_last_checkpoint(tmp_path):
    finished("submit", str(on_small_disk(tmp_path, 2, JOBS["scaffold"], ranks="2", free=20_000, stops=False)))
    for command in ("resume", "fork"):
        refused = manager(command, "job", "rounds=12")
        assert refused.returncode == 5 and "10% of the free disk" in " ".join(refused.stderr.split())


@pytest.mark.parametrize(("free", "fits"), [(50_000, True), (1_000, False)])
def test_a_stop_writes_any_checkpoint_that_fits(free, fits, tmp_path):
    job = forked.Forked(on_small_disk(tmp_path, 0, JOBS["momentum"] | {"steps": 200}, ranks="0", free=free, stops=True), simulate=True)
    sizes = [path.stat().st_size for path in job.run_dir.glob("ps/checkpoint/*.checkpoint")]
    assert job.codes == [143] and len(sizes) == fits and all(free / 10 < size < free for size in sizes)
    assert (job.run_dir / "ps" / "skipped_checkpoint.json").exists() != fits


def test_a_job_that_is_resumed_at_its_last_step_keeps_that_checkpoint(tmp_path):
    timer = CheckpointTimer(CheckpointPolicy(30, 30), tmp_path, Pulse(None), is_optional=True)
    timer.keeps_last = True
    timer.start(7, 1)
    timer.succeed()
    assert timer.keeps_last


def test_the_reason_for_a_skip_ends_with_its_attempt(tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoint_timer, "shutil", SimpleNamespace(disk_usage=lambda _: SimpleNamespace(free=139.7e6)))
    first, second = (CheckpointTimer(CheckpointPolicy(30, 30), tmp_path, Pulse(None), is_optional=True) for _ in range(2))
    first.start(0, 1)
    assert not first.admits(1, 16_600_000, 0)
    reason = (tmp_path / "skipped_checkpoint.json").read_text()
    assert all(part in reason for part in ("16.6 MB", "10%", "140 MB"))
    second.start(0, 1)
    assert not (tmp_path / "skipped_checkpoint.json").exists()
