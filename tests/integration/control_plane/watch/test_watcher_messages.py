"""Messages about background watchers that no longer run."""

import json
import subprocess
from pathlib import Path

from kuiper.agent import processes
from kuiper.cli.status import _watcher_lines
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.watch.background import BackgroundStep
from kuiper.spec.placement import PlacedProcess
from tests.support.disks import Disk


def job_with_dead_watcher(log_path: Path, name: str, **record: float) -> Job:
    job = Job(log_path / name / "run", name, "run", "cluster", 0.0, 1.0, [PlacedProcess("ps", "one")], [])
    job.run_dir.mkdir(parents=True)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        process = processes.full_identity(child.pid)
    job.paths.watcher.write_text(json.dumps({"process": process, "log": f"{name}/run/watcher.log", **record}))
    job.paths.watcher_log.write_text(f"recovering {name}\n")
    return job


def test_ended_watchers_share_one_heading(tmp_path: Path) -> None:
    jobs = [job_with_dead_watcher(tmp_path, name, ended=1.0) for name in ("a", "b")]
    assert list(_watcher_lines(jobs)) == ["watcher: ended", "  recovering a", "  recovering b"]


def test_a_full_disk_postpones_the_next_watcher_without_failing_the_command(disk: Disk) -> None:
    job = job_with_dead_watcher(disk.folder, "a")
    disk.fill(0)
    lines: list[str] = []
    BackgroundStep([job]).act([], lines.append, lines.append)
    assert len(lines) == 1 and "No space left on device; free space there" in lines[0]


def test_a_stopped_job_misses_no_watcher(tmp_path: Path) -> None:
    job = job_with_dead_watcher(tmp_path, "a")
    assert next(_watcher_lines([job])).startswith("watcher: gone")
    job.paths.stopped.touch()
    assert next(_watcher_lines([job])) == "watcher: ended"


def test_the_watcher_that_a_killed_submit_has_not_started_counts_as_gone(tmp_path: Path) -> None:
    job = job_with_dead_watcher(tmp_path, "a")
    job.submitter = json.loads(job.paths.watcher.read_text())["process"]
    job.paths.watcher.unlink()
    assert not list(_watcher_lines([job]))
    job.paths.setup.write_text(json.dumps({"spec": {"recover": True}}))
    assert next(_watcher_lines([job])).startswith("watcher: gone")
