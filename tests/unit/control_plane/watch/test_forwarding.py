"""The submitter sends fetched metrics to wandb: each step once, whatever happens to the job and to the watchers."""

import json
from pathlib import Path

import pytest

from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.watch import fetcher
from kuiper.cluster.watch.watcher import Watcher
from kuiper.display.dashboards import tracker_lines
from tests.support.faults import wait_for
from tests.support.folder_hosts import end, folders_as_hosts, job_on  # noqa: F401
from tests.support.trackers import CONFIG
from tests.wandb_server import WandbServer, log_in, serve  # noqa: F401 - the fixture `server`


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Job:
    monkeypatch.setattr(fetcher, "INTERVAL", 0.5)
    job = job_on(tmp_path, ["a"])
    about = f"{{job_name: job, run_id: {job.run_id}, mode: cluster, wandb: {{mode: forward}}}}"
    job.paths.config.write_text(f"job: {about}\nconf: {json.dumps(CONFIG['conf'])}")
    job.at(job.processes[0]).training_perf.touch()
    return job


def record(job: Job, last: int, time: float, scale: float = 1.0) -> None:
    events = [{"event": "evaluation", "step": 0, "clock": 0.0, "top_1": 10.0}]
    events += [{"event": "step", "step": step, "loss": scale / step} for step in range(1, last + 1)]
    job.at(job.processes[0]).metrics.write_text("".join(json.dumps({**event, "time": time}) + "\n" for event in events))


def test_a_rollback_and_a_second_watcher_repeat_no_step(job: Job, server: WandbServer) -> None:
    log_in(server)
    told, name = list[str](), f"ann/kuiper/{job.run_id}"
    first, second = Watcher([job], tell=told.append), Watcher([job], tell=told.append)
    record(job, 5, time=1.0)
    wait_for(lambda: first.refresh() and name in server.runs and server.runs[name].points("train/loss"))
    record(job, 8, time=2.25)  # it went back to step 0, and its lines have another length
    end(job)
    wait_for(lambda: second.refresh() and first.refresh() and not (first.busy or second.busy))
    assert server.runs[name].points("train/loss") == [(step, 1 / step) for step in range(1, 9)]
    assert server.runs[name].exit_code == 0 and not told


def test_a_rollback_to_other_values_is_forwarded_to_a_new_run(job: Job, server: WandbServer) -> None:
    log_in(server)
    told, name = list[str](), f"ann/kuiper/{job.run_id}"
    watcher = Watcher([job], tell=told.append)
    record(job, 5, time=1.0, scale=2.0)
    wait_for(lambda: watcher.refresh() and name in server.runs and server.runs[name].points("train/loss"))
    record(job, 8, time=2.25)
    end(job)
    wait_for(lambda: watcher.refresh() and not watcher.busy)
    old, new = server.runs[name], server.runs[f"{name}-v2"]
    assert new.points("train/loss") == [(step, 1 / step) for step in range(1, 9)] and new.points("test/top_1") == [(0, 10)]
    assert "superseded" in old.tags and "superseded" not in new.tags and new.exit_code == 0 and not told


def test_without_a_login_the_watch_warns_and_ends(job: Job, server: WandbServer) -> None:
    record(job, 2, time=1.0)
    end(job)
    told = list[str]()
    watcher = Watcher([job], tell=told.append)
    wait_for(lambda: watcher.refresh() and not watcher.busy)
    [warning] = told
    assert warning.startswith("warning: cannot forward metrics to wandb: No API key") and not server.runs
    assert watcher.failure() is None
    assert "could not be forwarded (No API key" in "".join(tracker_lines([job], observe([job])))
    log_in(server)
    watcher = Watcher([job], tell=told.append)
    wait_for(lambda: watcher.refresh() and not watcher.busy)
    assert list(tracker_lines([job], observe([job]))) == [f"wandb: {server.url}/ann/kuiper/runs/{job.run_id}"]


def test_a_stopped_job_is_forwarded_with_its_own_values_and_not_as_a_failure(job: Job, server: WandbServer) -> None:
    log_in(server)
    record(job, 2, time=1.0)
    first = job.at(job.processes[0])
    first.metrics.write_text(first.metrics.read_text().replace('"step": 2,', '"step": 2, "logged": {"mine": 7.0},'))
    end(job)
    exit_file = first.folder / "exit.json"
    exit_file.write_text(json.dumps(json.loads(exit_file.read_text()) | {"reason": "stopped", "code": 143}))
    (first.folder / "stop").write_text("{}")
    watcher = Watcher([job])
    wait_for(lambda: watcher.refresh() and not watcher.busy)
    [run] = server.runs.values()
    assert (run.exit_code, run.points("mine"), len(run.points("train/loss"))) == (0, [(2, 7)], 2) and "stopped" in run.tags
