"""After any sequence of stops, rollbacks, syncs and forwarding, wandb's curve and summary equal `training_perf`."""

import json
import math
import os
import pickle
import random
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from kuiper._base.score import PERPLEXITY
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.watch.forwarder import Forwarder
from kuiper.display.dashboards import sync_lines
from kuiper.record import Recorder
from kuiper.record.trackers.summary import Summary
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess
from tests.support.faults import wait_for
from tests.support.trackers import CONFIG
from tests.wandb_server import KEY, WandbServer, serve  # noqa: F401 - the fixture `server`

HEADER = {"data_set": "d", "model": "m", "sample_mode": "all", "gradient_policy": "g", "task": "cv"}


def run_command(*words: str) -> int:
    return subprocess.run([sys.executable, "-m", *words] if words[0] == "wandb" else words, timeout=120).returncode


def sync_while_running(folder: Path) -> None:
    """Sync the newest log as it was when half of it had been written."""
    log = max(folder.glob("wandb/offline-run-*/*.wandb"))
    whole = log.read_bytes()
    os.truncate(log, len(whole) // 2)
    run_command("wandb", "sync", str(log.parent))
    log.write_bytes(whole)


def send_the_rest(job: Job) -> None:
    """Do what `wait` does, and run the commands that `collect` prints."""
    forwarder = Forwarder(pytest.fail)
    wait_for(lambda: forwarder.update([(job, *observe([job]))], fetched=True) or not forwarder.busy)
    for line in sync_lines([job]):
        assert not line.startswith("  ") or run_command(*shlex.split(line)) == 0
    assert not list(sync_lines([job]))


@pytest.mark.parametrize(("mode", "seed"), [("online", 2), ("online", 3), ("forward", 1), ("offline", 2), ("offline", 4), ("offline", 5)])
def test_curve_and_summary_equal_training_perf(
        mode: str, seed: int, tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kuiper.record.trackers._FAILED_SECONDS", 3600.0)  # A thread must not outlive its attempt.
    monkeypatch.setenv("WANDB_API_KEY", KEY)
    draw, folder = random.Random(seed), tmp_path / "ps"
    folder.mkdir()
    config = {**CONFIG, "job": {**CONFIG["job"], "wandb": {"mode": mode}}, "processes": [{"name": "ps"}]}
    job = Job(tmp_path, "j", "1", "cluster", 0.0, 1.0, [PlacedProcess("ps", "localhost")], [HostRun(Address("localhost"), str(tmp_path))])
    job.paths.config.write_text(json.dumps(config).replace('"', ""))
    checkpoints, last, noise = {}, 0, 0.0
    for attempt in range(3):
        first = max(last - draw.choice([0, 3]), 0)
        last, noise = first + draw.randint(6, 12), noise + draw.choice([0, 0.25])  # A GPU repeats steps with other values.
        with Recorder(folder, "ps", HEADER) as recorder:
            recorder.track([] if mode == "forward" else ["wandb"], config)
            if attempt:
                recorder.resume(first, checkpoints[first])
            for step in range(first + 1, last + 1):
                recorder.step(step, clock=step, loss=1 / step + noise)
                if step % 2 == 0 or step == last:  # A rollback drops the extra evaluation. The best score comes first.
                    recorder.evaluation(step, step, top_1=90 - step + noise, top_5=99.0, loss=1 / step)
                checkpoints[step] = recorder.state()
            if has_ended := attempt == 2 or draw.random() < 0.5:
                recorder.end(last)
        job.final = {"state": "SUCCEEDED" if has_ended else "STOPPED", "reason": "", "evaluation": {"step": last}}
        syncs, sends = draw.choice([0, 0, 1, 2]) * (mode == "offline"), attempt == 2 or draw.random() < 0.5
        print(f"steps {first}-{last}, {noise=}, {has_ended=}, {syncs=}, {sends=}")
        for _ in range(syncs):
            sync_while_running(folder)
        if sends:
            send_the_rest(job)
    perf = pickle.loads((folder / "training_perf").read_bytes())["perf"]
    scores = {step: entry["top_1: "] for step, entry in perf.items()}
    [run] = (run for run in server.runs.values() if run.group == "j")
    assert run.points("test/top_1") == list(scores.items()) and run.exit_code == 0
    assert [step for step, _ in run.points("train/loss")] == list(range(1, last + 1))
    summary = json.loads(run.summary)
    assert summary["test/top_1"] == {"max": max(scores.values()), "last": scores[last]}
    assert summary["test/loss"] == perf[last]["loss"]


def test_a_score_that_is_no_longer_finite_is_not_replaced_by_an_older_one() -> None:
    summary = Summary(PERPLEXITY)
    for step, values in enumerate([{"test/perplexity": 3.0}, {"test/perplexity": 9.0}, {}]):
        summary.add(step, {"test/clock": 0.0, **values})
    assert summary.values["test/perplexity"] == pytest.approx({"min": 3.0, "last": math.nan}, nan_ok=True)
