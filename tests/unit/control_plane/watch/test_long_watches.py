"""What may happen to a background watcher that runs for days."""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import kuiper
from kuiper.agent import processes
from kuiper.cluster.files import WATCHER_MARKER, records_locked
from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.launchers import batch
from kuiper.cluster.paths import state_folder
from kuiper.cluster.runs.states import JobStatus, ProcessStatus, State
from kuiper.cluster.watch import fetcher
from kuiper.cluster.watch.background import watcher_of
from kuiper.cluster.watch.background_main import SCHEDULER_PAUSE
from tests.support.faults import wait_for
from tests.support.folder_hosts import folders_as_hosts, job_on  # noqa: F401

SUSPENDED = """
import signal
from kuiper.cluster.files import records_locked
with records_locked():
    signal.raise_signal(signal.SIGSTOP)
"""
UPGRADED = """
import pathlib
from kuiper.cluster.watch.frozen_code import agent, freeze_code
assert agent.FOLDER.is_relative_to(pathlib.Path.cwd())
freeze_code()
for path in pathlib.Path("kuiper").rglob("*.py"):
    path.write_text("raise SystemExit('the next release')")
import kuiper.identity.certificates
assert not any("the next release" in text for text in agent.sources().values())
"""


def test_a_suspended_watcher_does_not_keep_a_lock() -> None:
    holder = subprocess.Popen([sys.executable, "-c", SUSPENDED], env={**os.environ, WATCHER_MARKER: str(state_folder())})
    wait_for(lambda: processes.suspended(holder.pid))
    with records_locked():
        assert holder.wait() == 0


@pytest.mark.parametrize(("recover", "expected"), [({"every": 300, "automatic": 30}, [1, 4, 6]), ({"every": 100}, [1, 2, 3, 4, 5, 6])])
def test_automatic_checkpoints_are_copied_every_five_minutes_and_at_the_end(recover, expected, tmp_path, monkeypatch) -> None:
    job, copied, step = job_on(tmp_path, ["a"]), [], 0
    monkeypatch.setattr(fetcher, "config_of", lambda job: {"job": {"recover": recover}})
    monkeypatch.setattr(fetcher, "time", SimpleNamespace(monotonic=lambda: 100 * step))
    monkeypatch.setattr(fetcher, "fetch_records", lambda seen: {})
    monkeypatch.setattr(fetcher, "fetch_checkpoints", lambda seen: copied.append(step) or [step])
    fetching = fetcher.Fetcher(pytest.fail, checkpoints=True)
    for step in range(1, 7):
        state = State.RUNNING if step < 6 else State.STOPPED
        fetching.update([(job, JobStatus(state, "", (ProcessStatus("ps", "a", state, checkpoint=step),)))])
    assert copied == expected


def test_an_upgrade_does_not_reach_late_imports(tmp_path: Path) -> None:
    shutil.copytree(Path(kuiper.__file__).parent, tmp_path / "kuiper", ignore=shutil.ignore_patterns("__pycache__"))
    assert subprocess.run([sys.executable, "-c", UPGRADED], cwd=tmp_path).returncode == 0


@pytest.mark.parametrize(("age", "state"), [(30, "running"), (300, "gone")])
def test_a_watcher_on_another_login_node_is_judged_by_its_log(age: int, state: str, tmp_path: Path) -> None:
    job, who = job_on(tmp_path, ["a"]), {"boot_id": "other", "pid": 1, "start_time": 1, "node": "login2"}
    job.paths.watcher.write_text(json.dumps({"process": who, "log": str(job.paths.watcher_log)}))
    job.paths.watcher_log.touch()
    os.utime(job.paths.watcher_log, (time.time() - age,) * 2)
    assert watcher_of(job).state == state


def test_a_scheduler_is_asked_once_a_minute_until_the_files_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked, now = [], 0

    class Scheduler(batch.Batch):
        quiet_interval = SCHEDULER_PAUSE

        def jobs(self, host, names):
            asked.append(now)
            return dict.fromkeys(names, batch.Entry(1, batch.RUNS))

    monkeypatch.setattr(batch, "time", SimpleNamespace(monotonic=lambda: now, sleep=time.sleep))
    scheduler, host = Scheduler(), LocalHost()
    for now in range(0, 200, 5):
        if now == 150:
            (tmp_path / "stop").touch()
        scheduler.look(host, [str(tmp_path)])
    assert asked == [0, 65, 130, 150]
