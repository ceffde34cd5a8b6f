"""wandb and TensorBoard by reading back what they wrote; a tracker never harms the run."""

import json
import logging
import subprocess
import sys
import threading
import types
from pathlib import Path

import pytest

from kuiper.record import Recorder, trackers
from kuiper.record.metrics import read_metrics
from kuiper.record.trackers.points import PointReader
from tests.support.trackers import CONFIG, event_files, losses, record, records
from tests.wandb_server import WandbServer, log_in, serve  # noqa: F401 - the fixture `server`


def test_wandb_offline_is_read_back_and_resumes_under_its_id(
        tmp_path: Path, server: WandbServer) -> None:
    log_in(server)  # which alone uploads nothing
    record(tmp_path, ["wandb"], range(1, 4))
    record(tmp_path, ["wandb"], range(4, 6))
    folders = sorted((tmp_path / "wandb").glob("offline-run-*"))
    assert len(folders) == 2 and not server.requests
    rows = []
    for folder in folders:
        found = list(records(folder))
        [run] = [one.run for one in found if one.WhichOneof("record_type") == "run"]
        assert (run.run_id, run.run_group, run.project) == (CONFIG["job"]["run_id"], "j", "kuiper")
        assert {"cluster", "a_algorithm", "a_attack"} <= set(run.tags)
        config = {each.key: json.loads(each.value_json) for each in run.config.update}
        assert config["conf"] == CONFIG["conf"]
        summary = {item.key: item.value_json for one in found for item in one.summary.update}
        assert json.loads(summary["test/top_1"]) == {"max": 50, "last": 50}
        [timed] = [one.metric for one in found if one.metric.name == "by_time/top_1"]
        assert timed.step_metric == "test/clock"
        assert [one.exit.exit_code for one in found if one.WhichOneof("record_type") == "exit"] == [0]
        history = [one.history.item for one in found if one.WhichOneof("record_type") == "history"]
        rows += [{"".join(item.nested_key) or item.key: json.loads(item.value_json) for item in items}
                 for items in history]
    steps = [(row["step"], row["train/loss"], row["traffic/bytes_in"]) for row in rows if "train/loss" in row]
    assert steps == [(step, 1 / step, 7) for step in range(1, 6)]
    assert all("seconds/compute" in row for row in rows if "train/loss" in row)
    scores = [(row["step"], row["test/top_1"], row["test/loss"]) for row in rows if "test/top_1" in row]
    assert scores == [(3, 50, 0.25), (5, 50, 0.25)]
    assert [(row["test/clock"], row["by_time/top_1"]) for row in rows if "by_time/top_1" in row] == [(2.0, 50)] * 2
    assert "train/odd" not in rows[0] and "train/clients" not in rows[0]


def test_the_jobs_of_a_study_are_a_group_in_wandb_with_their_axes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WANDB_MODE", "offline")
    cell = {"attack": "nan", "optimizer.sgd.lr": "0.1", "seed": "3", "aggregator": "x" * 70}  # These win over the settings.
    job = {**CONFIG["job"], "job_name": "robust/attack=nan,seed=3", "series": "robust", "cell": cell}
    conf = {name: value for name, value in CONFIG["conf"].items() if name != "aggregator"}  # of an algorithm without one
    record(tmp_path, ["wandb"], range(1, 3), {"job": job, "conf": conf})
    [folder] = (tmp_path / "wandb").glob("offline-run-*")
    [run] = [one.run for one in records(folder) if one.WhichOneof("record_type") == "run"]
    config = {each.key: json.loads(each.value_json) for each in run.config.update}
    assert (run.run_group, run.display_name) == ("robust", f"attack=nan,optimizer.sgd.lr=0.1,seed=3,aggregator={'x' * 70}")
    assert [config[axis] for axis in cell] == ["nan", 0.1, 3, "x" * 70] and config["job"]["cell"] == cell
    assert {"attack=nan", "optimizer.sgd.lr=0.1", "seed=3", "a_model"} < set(run.tags)


def test_tensorboard_is_read_back(tmp_path: Path) -> None:
    record(tmp_path, ["tensorboard"], range(1, 4))
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    found = EventAccumulator(str(tmp_path / "tensorboard"))
    found.Reload()
    assert [(one.step, one.value) for one in found.Scalars("train/loss")] == [
        (step, pytest.approx(1 / step)) for step in range(1, 4)]
    assert [(one.step, one.value) for one in found.Scalars("test/top_1")] == [(3, 50.0)]
    assert [(one.step, one.value) for one in found.Scalars("validation/top_1")] == [(3, 40.0)]
    assert "config/text_summary" in found.Tags()["tensors"]


def test_tensorboard_has_each_step_once_after_a_resume(tmp_path: Path) -> None:
    """For a reader that was open before the resume, for one that opens after it, and in the files themselves."""
    from tensorboard.backend.event_processing import event_accumulator, plugin_event_accumulator

    record(tmp_path, ["tensorboard"], range(1, 8))
    folder = str(tmp_path / "tensorboard")
    script, app = event_accumulator.EventAccumulator(folder).Reload(), plugin_event_accumulator.EventAccumulator(folder).Reload()
    record(tmp_path, ["tensorboard"], range(5, 11))
    assert event_files(tmp_path, "train/loss") == losses(10) and event_files(tmp_path, "test/top_1") == [(10, 50)]
    for reader in (script, event_accumulator.EventAccumulator(folder)):
        assert [(one.step, one.value) for one in reader.Reload().Scalars("train/loss")] == losses(10)
    for reader in (app, plugin_event_accumulator.EventAccumulator(folder)):
        assert [one.step for one in reader.Reload().Tensors("train/loss")] == list(range(1, 11))
        assert len(reader.Tensors("config/text_summary")) == 1


def test_half_of_an_evaluated_step_is_never_sent(tmp_path: Path) -> None:
    with Recorder(tmp_path, "ps") as recorder:
        reader = PointReader(recorder.metrics.path, eval_interval=2)
        recorder.start(steps=3)
        sent = []
        for step in (1, 2, 3):
            recorder.step(step, loss=1.0)
            sent.append([point.step for point in reader.new()])
            if step > 1:
                recorder.evaluation(step, 0.0, 1.0, top_1=1.0)
                sent.append([point.step for point in reader.new()])
    assert sent == [[1], [], [2, 2], [], [3, 3]]


def test_compute_time_is_that_of_the_slowest_process(tmp_path: Path) -> None:
    def computed(process: str, *lines: tuple[int, float]) -> None:
        (tmp_path / process).mkdir()
        events = [{"event": "step", "time": 1.0, "step": step, "compute": seconds} for step, seconds in lines]
        (tmp_path / process / "metrics.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events))

    def sent() -> list[float | None]:
        config = {"conf": {}, "processes": [{"name": name} for name in ("ps", "worker_1", "worker_2")]}
        return [point.values.get("seconds/compute") for point in PointReader.of(tmp_path / "ps", config).new()]

    computed("ps", (1, 0.0), (2, 0.0), (3, 0.0), (4, 0.0))
    computed("worker_1", (1, 1.0), (1, 2.0), (2, 1.0), (3, 0.5))
    assert sent() == [None] * 4, "worker_2 is on another host"
    computed("worker_2", (1, 2.5), (3, 4.0))
    assert sent() == [3.0, 1.0, 4.0, None]


def test_nothing_is_imported_that_was_not_asked_for() -> None:
    code = "import sys, kuiper.record; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0 and not {"wandb", "tensorboard", "torch"} & set(done.stdout.split())


def warnings(text: str) -> list[str]:
    return [line["msg"] for line in map(json.loads, text.splitlines()) if line["level"] == 40]


def test_one_that_is_not_installed_says_how(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setitem(sys.modules, "wandb", None)
    monkeypatch.delitem(sys.modules, "kuiper.record.trackers.wandb", raising=False)
    record(tmp_path, ["wandb"], range(1, 3))
    [warning] = warnings(capsys.readouterr().err)
    assert "pip install wandb" in warning
    assert [line["event"] for line in read_metrics(tmp_path / "metrics.jsonl")] == [
        "step", "step", "evaluation", "end"]


class Bad:
    """Fails at the second step, or never closes."""

    def __init__(self, fails: bool) -> None:
        self.fails = fails
        self.told: list[int] = []

    def log(self, step: int, values: dict[str, float], time: float) -> None:
        self.told.append(step)
        if self.fails and step == 2:
            raise ConnectionError("the dashboard is gone")

    def close(self, failed: bool) -> None:
        threading.Event().wait()


@pytest.mark.parametrize(("fails", "says", "told"), [
    (True, "off from now on: ConnectionError: the dashboard is gone", [1, 2]),
    (False, "did not end in time", [1, 2, 3, 3]),
])
def test_one_that_fails_is_a_warning_and_then_silence(
        fails: bool, says: str, told: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
        capsys: pytest.CaptureFixture[str]) -> None:
    bad = Bad(fails)
    monkeypatch.setattr(trackers, "_module", lambda name: types.SimpleNamespace(start=lambda *_: bad))
    monkeypatch.setattr(trackers, "_CLOSE_SECONDS", 0.05)
    record(tmp_path, ["tensorboard"], range(1, 4))
    [warning] = warnings(capsys.readouterr().err)
    assert says in warning
    assert bad.told == told
    assert len(read_metrics(tmp_path / "metrics.jsonl")) == 5


def test_a_failure_that_cannot_be_recorded_is_only_a_warning(tmp_path, caplog):
    (tmp_path / "trackers.json").mkdir()
    trackers.Trackers(["absent"], tmp_path, CONFIG, logging.getLogger("kuiper"))
    assert "tracker absent is off" in caplog.text


def test_a_record_that_is_removed_for_a_restart_is_read_again_when_it_returns(tmp_path):
    path = tmp_path / "metrics.jsonl"
    reader = PointReader(path, None)
    for loss in (1.0, 2.0):
        path.write_text(json.dumps({"event": "step", "step": 1, "time": 0.0, "loss": loss}) + "\n")
        assert [point.values["train/loss"] for point in reader.new()] == [loss]
        path.unlink()
        assert not list(reader.new())
