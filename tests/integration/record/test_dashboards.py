"""The real wandb client against a local server, and TensorBoard's reader, through outages, kills and resumes."""

import json
import math
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.jobs import SHORT, held
from tests.cluster.sites import Site
from tests.support import fork_server, forked
from tests.support.faults import kill, wait_for
from tests.support.jobs import PYTHON, events, manager, only, trajectory, write_spec
from tests.support.resuming import forget_last_checkpoint
from tests.support.trackers import CONFIG, event_files, losses, record, records
from tests.wandb_server import KEY, WandbServer, log_in, serve  # noqa: F401 - the fixture `server`

ID = CONFIG["job"]["run_id"]
ONLINE = {**CONFIG, "job": {**CONFIG["job"], "wandb": {"mode": "online"}}}
CONF = {**SHORT, "dataset": "iris", "num_workers": 2, "f": 0, "steps": 40, "eval_interval": 5, "checkpoint_interval": 10,
        "schedule": "held", "engine": "sequential"}


def sync(*folders: Path) -> None:
    done = subprocess.run([sys.executable, "-m", "wandb", "sync", *map(str, folders)], capture_output=True, text=True,
                          cwd=folders[0].parents[1], timeout=120)
    assert done.returncode == 0 and "ERROR" not in done.stderr, done.stderr


def test_an_offline_run_that_was_killed_is_synced_with_each_step_once(tmp_path: Path, server: WandbServer) -> None:
    """The first start loses steps before its checkpoint, the second has some after it, and the third loses all."""
    for steps, kept in ((range(1, 151), 32768), (range(141, 161), None), (range(156, 171), 7)):
        before = set(tmp_path.glob("wandb/offline-run-*/*.wandb"))
        record(tmp_path, ["wandb"], steps, also_evaluated=160)
        [log] = set(tmp_path.glob("wandb/offline-run-*/*.wandb")) - before
        if kept:  # wandb writes whole blocks until it ends
            assert log.stat().st_size > kept
            os.truncate(log, kept)
    record(tmp_path, ["wandb"], range(166, 181))
    log_in(server)
    sync(*tmp_path.glob("wandb/offline-run-*"))
    assert server.runs[f"ann/kuiper/{ID}"].points("train/loss") == losses(180)


@pytest.mark.parametrize("config", [ONLINE, CONFIG], ids=["online", "offline"])
def test_steps_that_are_repeated_with_other_values_go_to_a_new_run(config: dict, tmp_path: Path, server: WandbServer) -> None:
    """The job is repaired from step 3, and then repeats step 7 with the same values."""
    log_in(server)
    both, absence = ["wandb", "tensorboard"], {"rank": 1, "nodes": [2, 3], "missing_from": 4, "back_at": None, "moved": False}
    record(tmp_path, both, range(1, 4), config)
    record(tmp_path, both, range(4, 7), config, scale=2.0,
           before_end=lambda: (tmp_path / "degraded.json").write_text(json.dumps({"absences": [absence]})))
    record(tmp_path, both, range(4, 8), config)
    record(tmp_path, both, range(7, 10), config, also_evaluated=7)
    if config is CONFIG:
        sync(*sorted(tmp_path.glob("wandb/offline-run-*")))
    old, new = server.runs.pop(f"ann/kuiper/{ID}"), server.runs.pop(f"ann/kuiper/{ID}-v2")
    assert new.points("train/loss") == losses(9) == event_files(tmp_path, "train/loss") and not server.runs
    assert old.points("train/loss") == [*losses(3), *((step, 2 / step) for step in range(4, 7))]
    assert "superseded" in old.tags and not {"superseded", "degraded"} & set(new.tags)
    assert (old.group, new.group) == ("superseded", "j")
    if config is ONLINE:
        assert "degraded" in old.tags and json.loads(old.summary)["superseded_by"] == f"{ID}-v2"
        assert json.loads((tmp_path / "wandb.json").read_text())["url"].endswith("-v2")


def test_a_run_that_is_ahead_of_its_record_or_cannot_be_compared_is_superseded(tmp_path: Path, server: WandbServer) -> None:
    log_in(server)
    record(tmp_path, ["wandb"], range(1, 4), ONLINE)
    record(tmp_path, ["wandb"], range(4, 7), ONLINE)
    (tmp_path / "metrics.jsonl").unlink()  # it begins again, and ends sooner
    record(tmp_path, ["wandb"], range(1, 4), ONLINE)
    assert server.runs[f"ann/kuiper/{ID}-v2"].points("train/loss") == losses(3)
    for lost_with_the_host in tmp_path.glob("wandb-*.sent"):
        lost_with_the_host.unlink()
    record(tmp_path, ["wandb"], range(3, 6), ONLINE)
    [current] = (run for run in server.runs.values() if "superseded" not in run.tags)
    assert current.points("train/loss") == losses(5) and len(server.runs) == 3


@pytest.mark.parametrize(("config", "lost"), [
    (ONLINE, ["define_metric", "tags", "url"]), (ONLINE, ["summary"]), (CONFIG, ["proto"])], ids=["extras", "summary", "proto"])
def test_the_metrics_arrive_without_any_optional_call(
        config: dict, lost: list[str], tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    import wandb

    def hidden_from_kuiper(owner: object, name: str) -> object:
        if name in lost and sys._getframe(1).f_globals["__name__"].startswith("kuiper."):
            raise AttributeError(name)
        return object.__getattribute__(owner, name)

    log_in(server)
    monkeypatch.setattr(wandb.Run, "__getattribute__", hidden_from_kuiper)
    record(tmp_path, ["wandb"], range(1, 4), config)
    if "proto" in lost:
        monkeypatch.setitem(sys.modules, "wandb.proto", None)
    record(tmp_path, ["wandb"], range(4, 7), config)
    if config is CONFIG:
        sync(*sorted(tmp_path.glob("wandb/offline-run-*")))
    [run] = (run for run in server.runs.values() if run.group == "j")
    assert run.points("train/loss") == losses(6) and not (tmp_path / "trackers.json").exists()
    assert len(server.runs) == (1 if "url" in lost else 2)


def test_a_summary_that_lags_behind_the_history_repeats_no_step(tmp_path: Path, server: WandbServer) -> None:
    log_in(server)
    record(tmp_path, ["wandb"], range(1, 6), ONLINE)
    [run] = server.runs.values()
    run.summary = run.lines[1]
    record(tmp_path, ["wandb"], range(6, 9), ONLINE)
    assert run.points("train/loss") == losses(8)


@pytest.mark.parametrize("last", [1, 5])
def test_a_summary_that_is_ahead_of_the_history_loses_no_step(
        last: int, tmp_path: Path, server: WandbServer, capfd: pytest.CaptureFixture[str]) -> None:
    """wandb can upload a step's summary in one request and its row with `_step` in the next, and a job can die between them."""
    log_in(server)
    record(tmp_path, ["wandb"], range(1, last + 1), ONLINE)
    [run] = server.runs.values()
    run.lines.pop()
    summary = {key: value for key, value in json.loads(run.summary).items() if key != "_step"}
    run.summary = json.dumps(summary | ({"_step": last - 1} if run.lines else {}))
    record(tmp_path, ["wandb"], range(last + 1, 8), ONLINE)
    record(tmp_path, ["wandb"], range(8, 9), ONLINE)
    assert run.points("train/loss") == losses(8) and len(server.runs) == 1
    assert [step for step, _ in run.points("test/top_1")] == [last, 7, 8]
    assert "WARNING" not in capfd.readouterr().err


def test_a_tracker_that_went_off_is_named_until_it_works_again(tmp_path: Path) -> None:
    (tmp_path / "site").mkdir()
    broken = tmp_path / "site" / "wandb.py"
    broken.write_text("raise TypeError('unsuitable protobuf')")
    conf = {**CONF, "steps": 10, "schedule": "constant", "tracker": "wandb"}
    path = write_spec(tmp_path, "off", conf, 0, setup_commands=[f"export PYTHONPATH=$PYTHONPATH:{broken.parent}"])
    line = "tracker wandb went off and lacks metrics: TypeError: unsuitable protobuf"
    assert line in manager("submit", str(path), "--simulate", "--follow").stdout
    assert line in manager("status", "off").stdout
    study = manager("submit", str(path), "--simulate", "--follow", "-o", "job_name=both", "--set", "seed=2,3")
    assert "tracker wandb went off in 2 of 2 jobs" in study.stdout
    folder = Path(only(manager("status", "off", "--json"))["run_dir"], "ps")
    record(folder, ["wandb"], range(11, 12))
    assert "went off" not in manager("status", "off").stdout


def test_an_outage_at_the_start_goes_offline_and_the_next_start_uploads_all(
        tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    log_in(server)
    server.failures = math.inf
    with monkeypatch.context() as patch:
        patch.setenv("WANDB_INIT_TIMEOUT", "1")
        record(tmp_path, ["wandb"], range(1, 6), ONLINE)
    assert "503" in json.loads((tmp_path / "wandb.json").read_text())["offline"]
    [folder] = tmp_path.glob("wandb/offline-run-*")
    assert sum(one.HasField("history") for one in records(folder)) == 5
    server.failures = 1  # which wandb retries
    record(tmp_path, ["wandb"], range(4, 9), ONLINE)
    assert server.runs[f"ann/kuiper/{ID}"].points("train/loss") == losses(8) and not folder.exists()
    assert json.loads((tmp_path / "wandb.json").read_text()) == {"url": f"{server.url}/ann/kuiper/runs/{ID}"}


def test_an_outage_until_the_end_leaves_a_whole_copy(tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    def go_down() -> None:
        wait_for((tmp_path / "wandb.json").exists)
        server.failures = math.inf

    monkeypatch.setenv("WANDB_API_KEY", KEY)  # as specs have always gone online
    monkeypatch.setenv("WANDB_FINISH_TIMEOUT", "1")
    record(tmp_path, ["wandb"], range(1, 6), before_end=go_down)
    server.failures = 0
    sync(*tmp_path.glob("wandb/offline-run-*"))
    copy = server.runs[f"ann/kuiper/{ID}-offline"]
    assert copy.points("train/loss") == losses(5) and copy.exit_code == 0
    assert not (tmp_path / "netrc").exists()


def test_a_job_that_is_rolled_back_stopped_and_resumed_shows_each_step_once(
        tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """Over collectives, where the loss of a worker takes the recording process back to its checkpoint too."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv(PYTHON, str(fork_server.python()))
    log_in(server)
    limit, conf = held(tmp_path), {**CONF, "transport": "collective"}
    limit.write_text("17")
    tracker = [{"wandb": {"mode": "online", "project": "my project"}}, "tensorboard"]
    path = write_spec(tmp_path, "shown", {**conf, "tracker": tracker}, 1, allow=["held"], on_failure={"retry": 1})
    submitted = manager("submit", str(path))
    job = only(manager("status", "shown", "--json"))
    url, folder = f"{server.url}/ann/my%20project/runs/{job['run_id']}", Path(job["run_dir"], "ps")
    assert f"\nwandb: {url}\n" in submitted.stdout and "wandb" not in submitted.stderr
    wait_for(lambda: Site().step(job) == 17 and (folder / "wandb.json").exists())
    assert f"\nwandb: {url}\n" in manager("status", "shown").stdout

    kill(job, "worker_1")
    wait_for(lambda: events(job["run_dir"], "resumed"))
    limit.write_text("27")
    wait_for(lambda: Site().step(job) == 27 and len(event_files(folder, "train/loss")) == 27)
    assert manager("stop", "shown").returncode == 0
    limit.write_text("40")
    resumed = manager("resume", "shown", "--follow")
    assert resumed.returncode == 0 and url in resumed.stdout

    assert [event["step"] for event in events(job["run_dir"], "resumed")] == [10, 20]
    whole = trajectory(forked.follow(write_spec(tmp_path, "whole", conf, 1, allow=["held"])))
    assert trajectory(job["run_dir"]) == whole and len(whole["losses"]) == 40
    [run] = server.runs.values()
    scores = [(step, top_1) for step, top_1, *_ in whole["evaluations"]]
    for name, expected in (("train/loss", whole["losses"]), ("test/top_1", scores)):
        assert run.points(name) == expected
        assert event_files(folder, name) == [(step, pytest.approx(value)) for step, value in expected]
    assert run.exit_code == 0 and [json.loads(line)["_step"] for line in run.lines] == list(range(41))


def test_the_last_step_within_a_budget_is_evaluated_once_after_a_resume(tmp_path: Path) -> None:
    """That evaluation is written during the next step, so after the checkpoint of its own step."""
    conf = {**CONF, "steps": 12, "eval_interval": 100, "schedule": "constant"}
    plain = forked.follow(write_spec(tmp_path, "plain", conf, 0), simulate=True)
    spent = sum(step["bytes_in"] + step["bytes_out"] for step in events(plain, "step")[:10])
    job = forked.Forked(write_spec(tmp_path, "budget", {**conf, "eval_at_bytes": [spent]}, 0), simulate=True)
    whole = trajectory(job.succeeded())
    assert [step for step, *_ in whole["evaluations"]] == [0, 10, 12]
    forget_last_checkpoint(job.run_dir)
    job.resume()
    assert [event["step"] for event in events(job.run_dir, "resumed")] == [10] and trajectory(job.run_dir) == whole
