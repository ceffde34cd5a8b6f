"""Disks that are full, fill up or are read-only: real mounts, real jobs."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from kuiper.agent.processes import marked
from kuiper.cluster.paths import code_folder
from kuiper.cluster.prepare.code import snapshot_of
from kuiper.config.load import load as load_spec
from kuiper.record import load_perf
from kuiper.record.metrics import read_metrics
from tests.support import forked
from tests.support.disks import PAGE, Disk
from tests.support.faults import wait_for
from tests.support.jobs import manager, only, own_choice, write_spec
from tests.support.resuming import load_checkpoint

CONF = {"dataset": "iris", "model": "softmax", "algorithm": "parameter_server", "num_workers": 2,
        "steps": 200, "eval_interval": 50, "checkpoint_interval": 50, "batch_size": 8, "schedule": "gated"}
# A schedule beside the spec, that waits after two checkpoints while a file is there.
GATED = """
import time
from pathlib import Path

def gated(step, steps):
    while step > 120 and Path({gate!r}).exists():
        time.sleep(0.02)
    return 1.0
"""


def spec_on(disk: Disk, tmp_path: Path, processes: int) -> Path:
    own_choice(tmp_path, "schedule", "gated", GATED.format(gate=str(tmp_path / "gate")))
    return write_spec(tmp_path, "full", CONF, processes, log_path=str(disk.folder / "logs"), allow=["gated"], ignore=[".disk"])


@pytest.mark.parametrize(("prepare", "says"), [
    (lambda disk: disk.fill(16 * PAGE), "has 64 kB free, less than 1216"),
    (lambda disk: disk.mount("remount,ro"), "is not writable: it is read-only"),
], ids=["full", "read-only"])
def test_nothing_is_begun_where_it_cannot_be_kept(
        prepare: Callable[[Disk], object], says: str, disk: Disk, tmp_path: Path) -> None:
    prepare(disk)
    before = set(disk.folder.rglob("*"))
    for verb in ("check", "submit"):
        done = manager(verb, str(spec_on(disk, tmp_path, 2)))
        assert done.returncode == 3
        assert f"log_path is '{disk.folder}/logs', and {disk.folder} {says}" in done.stderr
        assert "-> free space there, or choose a log_path" in done.stderr
    assert set(disk.folder.rglob("*")) == before


@pytest.mark.parametrize("processes", [0, 2], ids=["simulated", "deployed"])
def test_a_disk_that_fills_up_fails_the_run_and_resume_goes_on(
        processes: int, disk: Disk, tmp_path: Path) -> None:
    spec, gate = spec_on(disk, tmp_path, processes), tmp_path / "gate"
    gate.touch()
    snapshot = snapshot_of(load_spec(spec, simulate=not processes))
    snapshot.install_here(code_folder(disk.folder / "logs") / snapshot.digest)  # as an earlier run has
    disk.fill(leaving=1 << 20 | 1 << 18)
    how = [] if processes else ["--simulate"]
    submitted = manager("submit", str(spec), *how, "--json")
    assert submitted.returncode == 0, submitted.stderr
    job = only(submitted)
    run_dir = Path(job["run_dir"])
    wait_for(lambda: len(list((run_dir / "ps" / "checkpoint").glob("*.checkpoint"))) > 1)
    disk.fill(leaving=0)
    gate.unlink()

    assert manager("wait", "full", "--timeout", "240").returncode == 100, manager("status", "full").stdout + forked.logs(run_dir)
    wait_for(lambda: not marked(KUIPER_RUN=job["run_id"]))
    seen = only(manager("status", "full", "--json"))
    assert seen["state"] == "FAILED" and seen["exit_code"] == 100
    assert f"cannot write {run_dir}" in seen["reason"] and "No space left on device" in seen["reason"]
    assert json.loads(manager("list", "--json").stdout)[0]["state"] == "FAILED"

    metrics = run_dir / "ps" / "metrics.jsonl"
    steps = [event["step"] for event in read_metrics(metrics) if event["event"] == "step"]
    assert steps == list(range(1, len(steps) + 1)) and len(steps) >= 100
    assert max(load_perf(run_dir / "ps" / "training_perf")["perf"]) >= 50
    assert all(load_checkpoint(path) for path in (run_dir / "ps" / "checkpoint").glob("*.checkpoint"))
    assert not list(run_dir.rglob("*.tmp"))

    still = manager("resume", "full")
    assert still.returncode == 100
    assert "kB free, less than" in still.stderr and "free space there" in still.stderr
    disk.ballast.unlink()
    resumed = manager("resume", "full", "--follow", "--json")
    assert resumed.returncode == 0, resumed.stderr
    assert only(resumed)["evaluation"]["step"] == CONF["steps"]
    [again] = [event for event in read_metrics(metrics) if event["event"] == "resumed"]
    assert again["step"] >= 50
    assert not list(run_dir.rglob("*.reserved"))


@pytest.mark.parametrize(("model", "save", "count"), [("built-in", "last", 1), ("own", "last", 1), ("built-in", "none", 0)])
def test_a_disk_that_is_too_small_for_the_model_draws_a_warning_at_the_start(
        model: str, save: str, count: int, disk: Disk, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text("from torch import nn\ndef net(): return nn.Sequential(nn.Linear(4, 1000), nn.Linear(1000, 1000), nn.Linear(1000, 3))")
    chosen = {"_target_": "mine.net"} if model == "own" else {"mlp": {"hidden": [1000, 1000]}}
    conf = {"dataset": "iris", "model": chosen, "algorithm": "parameter_server", "num_workers": 1, "steps": 1, "save_model": save}
    spec = write_spec(tmp_path, "full", conf, 0, mode="simulate", log_path=str(disk.folder / "logs"), allow=["mine"], ignore=[".disk"])
    snapshot = snapshot_of(load_spec(spec))
    snapshot.install_here(code_folder(disk.folder / "logs") / snapshot.digest)
    disk.fill(leaving=3 << 20)
    done = manager("submit", str(spec), "--follow")
    assert (done.stdout + done.stderr).count("saving the model needs 4.04 MB") == count, done.stderr
    assert done.returncode == (100 if count else 0)
