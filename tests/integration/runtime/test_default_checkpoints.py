"""A job whose spec asks for no checkpoints can be resumed, and otherwise behaves as if it had none."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kuiper.algorithms.subclass_state import SubclassState
from kuiper.cluster.prepare.compose import spec_hash
from kuiper.config import compose
from kuiper.config.load import load
from kuiper.record.checkpoints import CheckpointManager
from kuiper.runtime import checkpoint_policy, checkpoint_timer
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import events, gate_at, manager, only, own_choice, trajectory, write_spec
from tests.support.resuming import run_config
from tests.support.simulating import simulate

CONF = {"dataset": "digits", "model": "softmax", "engine": "sequential", "num_workers": 4, "batch_size": 8, "eval_interval": 5}
STEPS, ROUNDS = {**CONF, "steps": 60}, {**CONF, "rounds": 60}
JOBS: dict[str, dict[str, Any]] = {
    "momentum": {**STEPS, "algorithm": "parameter_server", "worker_momentum": 0.5},
    "fedavg": {**ROUNDS, "algorithm": {"fedavg": {"clients_per_round": 4, "overcommit": 1.0, "local_steps": 1}}},
    "scaffold": {**ROUNDS, "algorithm": {"scaffold": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 1}}, "clock": "virtual"},
    "d_psgd": {**STEPS, "algorithm": "d_psgd", "topology": "ring"},
    "osgp": {**STEPS, "algorithm": "osgp"},
    "collective": {**STEPS, "algorithm": "all_reduce", "transport": "collective"},
    "diloco": {**STEPS, "algorithm": {"diloco": {"local_steps": 6, "fragments": 2, "delay": 1, "mixing": 0.5}}},
    "byzsgd": {**STEPS, "algorithm": {"byzsgd": {"asynchronous": False, "variant": "median"}}, "num_servers": 2},
}
# In the first attempt, steps take time, and the processes whose folders match get a signal once step 12 is over.
SIGNALS = """
import json, os, pathlib, signal, sys, time

def faulty(step, steps):
    if sys.argv[0] == "kuiper.run" and sys.argv[-1] != "resume" and (record := pathlib.Path(sys.argv[1], "ps", "metrics.jsonl")).exists():
        time.sleep({pause})
        done = pathlib.Path(sys.argv[1], "signalled")
        if '"step": 12,' in record.read_text() and not done.exists():
            done.touch()
            for path in pathlib.Path(sys.argv[1]).glob("{folders}/proc.json"):
                os.kill(json.loads(path.read_text())["pid"], signal.{name})
    return 1.0
"""


def signalled(folder: Path, job: str, name: str, folders: str = "*", processes: int = 2, pause: float = 0.05) -> forked.Forked:
    own_choice(folder, "schedule", "faulty", SIGNALS.format(name=name, folders=folders, pause=pause))
    servers = {"ps_ip": ["localhost:2"]} if "num_servers" in JOBS[job] else {}
    return forked.Forked(write_spec(folder, "job", JOBS[job] | {"schedule": "faulty"}, processes, allow=["faulty"], **servers), simulate=not processes)


def kept(run_dir: Path) -> set[int]:
    """Return the steps of which all processes with state have a checkpoint."""
    return set.intersection(*(set(CheckpointManager(folder).undamaged()) for folder in run_dir.glob("*/checkpoint")))


def is_undisturbed(run_dir: Path, folder: Path, job: str) -> bool:
    return trajectory(run_dir)["evaluations"] == trajectory(simulate(folder / "alone", JOBS[job]))["evaluations"]


@pytest.mark.parametrize(("name", "processes"), [*((name, 2) for name in JOBS), ("scaffold", 0), ("d_psgd", 0)])
def test_a_stopped_job_continues_from_its_last_step_and_then_keeps_only_its_last_checkpoint(name: str, processes: int, tmp_path: Path) -> None:
    job = signalled(tmp_path, name, "SIGTERM", processes=processes)
    assert set(job.codes) == {143} and not list(job.run_dir.glob("*/error.json")), forked.logs(job.run_dir)
    assert 12 <= (step := max(kept(job.run_dir))) < 60 and not events(job.run_dir, "gone")
    job.resume()
    assert [event["step"] for event in events(job.run_dir, "resumed")] == [step]
    assert {path.name for path in job.run_dir.glob("*/checkpoint/*.checkpoint")} == {"60.checkpoint"}
    assert name == "collective" or is_undisturbed(job.run_dir, tmp_path, name)  # gloo sums in its own order


def test_a_degraded_job_keeps_its_last_complete_checkpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compose, "CHECKPOINT_SECONDS", 0.01)
    job = signalled(tmp_path, "fedavg", "SIGKILL", "worker_2", pause=0.01)
    [absence] = json.loads((job.run_dir / "ps" / "degraded.json").read_text())["absences"]
    assert job.codes == [0, 0, -9] and max(kept(job.run_dir)) < absence["missing_from"]
    job.resume()
    assert is_undisturbed(job.run_dir, tmp_path, "fedavg") and kept(job.run_dir) == {60}


def test_a_signal_to_one_worker_does_not_stop_the_job(tmp_path: Path) -> None:
    job = signalled(tmp_path, "fedavg", "SIGTERM", "worker_2", pause=0.0)
    assert job.codes[:2] == [0, 0] and [event["step"] for event in events(job.run_dir, "end")] == [60]


def test_a_job_that_loses_its_quorum_saves_its_last_evaluated_model(tmp_path: Path) -> None:
    job = signalled(tmp_path, "momentum", "SIGKILL", "worker_*", pause=0.0)
    about, last = json.loads((job.run_dir / "ps" / "model.json").read_text()), events(job.run_dir, "evaluation")[-1]
    assert job.codes[0] == 100 and (about["step"], about["scores"]["top_1"]) == (last["step"], last["top_1"])


@pytest.mark.parametrize("obstacle", ["10% of the free disk", "B of memory", "cannot make"])
def test_a_checkpoint_that_cannot_be_written_changes_nothing(
    obstacle: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    config = compose.compose(load(write_spec(tmp_path, "job", JOBS["momentum"], 0), simulate=True), True, "run")
    config["job"]["default_checkpoints"] = 1e-9
    monkeypatch.setattr(checkpoint_policy, "SHARE", 1e9)  # A checkpoint is due after every step, however short.
    (folder := tmp_path / "run" / "ps").mkdir(parents=True)
    if obstacle == "10% of the free disk":
        monkeypatch.setattr(checkpoint_timer, "shutil", SimpleNamespace(disk_usage=lambda _: SimpleNamespace(free=50_000)))
    elif obstacle == "B of memory":
        monkeypatch.setattr(checkpoint_timer, "memory_limit", lambda: 1)
    else:
        (folder / "checkpoint").touch()
    run_config(config, folder.parent)
    assert obstacle in (folder / "skipped_checkpoint.json").read_text() and "checkpoint" not in capsys.readouterr().err.replace(str(tmp_path), "")
    assert is_undisturbed(folder.parent, tmp_path, "momentum")


# A checkpoint is due after every step. For some steps, the disk of the second worker is full.
FULL_DISK = """
import os, shutil, signal, sys, types
from kuiper.runtime import checkpoint_policy

def faulty(step, steps):
    if sys.argv[0] == "kuiper.run" and sys.argv[-1] != "resume":
        checkpoint_policy.SHARE = 1e9
        shutil.disk_usage = lambda _: types.SimpleNamespace(free=0 if sys.argv[2] == "2" and 10 <= step < {until} else 1e12)
        if step == 40 and sys.argv[2] == "0":
            os.kill(os.getpid(), signal.SIGKILL)
    return 1.0
"""


@pytest.mark.parametrize(("until", "saved"), [(20, range(38, 42)), (60, range(9, 12))])
def test_a_worker_that_skips_checkpoints_neither_ends_nor_displaces_them(until, saved, tmp_path, monkeypatch):
    monkeypatch.setattr(compose, "CHECKPOINT_SECONDS", 1e-9)
    own_choice(tmp_path, "schedule", "faulty", FULL_DISK.format(until=until))
    conf = JOBS["scaffold"] | {"algorithm": {"scaffold": {"clients_per_round": 4, "overcommit": 1.0, "local_steps": 1}}}
    job = forked.Forked(write_spec(tmp_path, "job", conf | {"schedule": "faulty"}, 2, allow=["faulty"]))
    job.resume()
    assert events(job.run_dir, "resumed")[0]["step"] in saved
    assert trajectory(job.run_dir)["evaluations"] == trajectory(simulate(tmp_path / "alone", conf))["evaluations"]


def test_state_that_cannot_be_stored_draws_a_warning_only_on_resume(caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    class Holder:
        job = SimpleNamespace(checkpoints=CheckpointManager(timer=SimpleNamespace(is_optional=True)))

    saving = SubclassState(algorithm := Holder())
    algorithm.draws = iter(range(3))
    state = saving.state
    assert not caplog.text
    SubclassState(Holder()).state = state
    assert "self.draws" in caplog.text


def test_recover_false_turns_the_default_off_and_keeps_the_identity(tmp_path: Path) -> None:
    path = write_spec(tmp_path, "job", JOBS["momentum"], 2)
    specs = [load(path, options) for options in ([], ["recover=false"], ["recover=true"], ["checkpoint_interval=5"])]
    configs = [compose.compose(spec) for spec in specs]
    assert [config["job"].get("default_checkpoints") for config in configs] == [30, None, None, None]
    assert spec_hash(specs[0], configs[0]) == spec_hash(specs[1], configs[1])


def test_stop_does_not_wait_for_a_long_step_and_resume_says_what_it_can_do(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "job", JOBS["momentum"] | {"schedule": "paced", "steps": 1_000_000}, 0, limits={"grace": "1h"})
    gate = gate_at(spec, 7)
    run_dir = Path(only(manager("submit", str(spec), "--simulate", "--json"))["run_dir"])

    def stop_after(step: int) -> str:
        wait_for(lambda: (run_dir / "ps" / "metrics.jsonl").exists() and len(events(run_dir, "step")) >= step)
        stopped = manager("stop", "job")
        assert stopped.returncode == 0
        return stopped.stdout

    assert "reached step 7 without a checkpoint" in stop_after(7)
    assert (run_dir / "ps" / "model.json").exists() and not (run_dir / "ps" / "checkpoint").exists()
    gate.unlink()
    (run_dir / "ps" / "checkpoint").touch()  # Its folder cannot be made.
    assert "begins again" in manager("resume", "job").stderr
    stop_after(9)
    refused = manager("resume", "job")
    assert refused.returncode == 5 and f"cannot make {run_dir}/ps/checkpoint" in refused.stderr


@pytest.mark.parametrize("has_own_code", [False, True])
def test_a_study_continues_by_itself_unless_its_code_changes_a_global(has_own_code: bool, tmp_path: Path) -> None:
    own = {"schedule": "paced"} if has_own_code else {}
    spec = write_spec(tmp_path, "job", JOBS["momentum"] | own | {"steps": 1_000_000}, 0, mode="simulate", study={"grid": {"seed": [1]}})
    if has_own_code:
        (tmp_path / "paced.py").write_text("SEEN = []\ndef paced(step, steps):\n    SEEN.append(step)\n    return 1.0\n")
    first = only(manager("submit", str(spec), "--json"))
    wait_for(lambda: only(manager("status", "job", "--json"))["processes"][0]["step"])
    stopped = manager("stop", "job")
    [step] = kept(Path(first["run_dir"]))
    assert f"resume {first['run_id']}` continues it from step {step}" in stopped.stdout
    assert ("only `resume`" in manager("plan", str(spec), "--json").stdout) == has_own_code
    assert (f"resume {first['run_id']}" in manager("submit", str(spec)).stderr) == has_own_code
    second = only(manager("stop", "job", "--json"))
    assert (second["run_id"] != first["run_id"]) == has_own_code
    if has_own_code:
        fork = only(manager("fork", first["run_id"], "-o", f"steps={step + 2}", "--follow", "--json"))
        assert fork["state"] == "SUCCEEDED" and [event["step"] for event in events(fork["run_dir"], "resumed")] == [step]
