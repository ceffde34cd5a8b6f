"""Records and checkpoints come to the submitter while it watches. Folders stand in for hosts; the agent is real."""

import hashlib
import json
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from kuiper.agent import fetch as agent
from kuiper.cli import wait
from kuiper.cluster.files import names_locked
from kuiper.cluster.restart import recover
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.fetch import fetch_records, update_copies_in
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.stop import give_up
from kuiper.cluster.watch import fetcher
from kuiper.cluster.watch.watcher import Watcher
from kuiper.display.notices import HostNotices, unreached
from kuiper.results.model_copy import replaced_at
from tests.support.commands import called
from tests.support.faults import wait_for
from tests.support.folder_hosts import Reachable, end, folders_as_hosts, job_on  # noqa: F401


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetcher, "LONGEST_INTERVAL", 0.0)
    monkeypatch.setattr(wait, "REFRESH", 0.0)


def lines(steps: range, kind: str = "step", time: float = 1.0) -> str:
    return "".join(json.dumps({"event": kind, "time": time, "step": step}) + "\n" for step in steps)


def record(job: Job, text: str, perf: str = "perf") -> None:
    there = job.at(job.processes[0])
    there.metrics.write_text(text)
    there.training_perf.write_text(perf)
    there.log.touch()


def test_the_copy_follows_growth_and_rollbacks_and_has_no_torn_line(tmp_path: Path) -> None:
    job = job_on(tmp_path, ["a"])
    watcher, here = Watcher([job]), job.paths.process("ps")
    for name in ("secrets.json", "model.safetensors", "log"):
        (job.at(job.processes[0]).folder / name).write_text("{}")
    record(job, lines(range(3)) + '{"event": "st')
    watcher.refresh()
    assert here.metrics.read_text() == lines(range(3))
    assert {path.name for path in here.folder.iterdir()} == {"metrics.jsonl", "training_perf"}
    file = here.metrics.stat().st_ino
    record(job, lines(range(5)), "more")
    watcher.refresh()
    assert (here.metrics.read_text(), here.training_perf.read_text()) == (lines(range(5)), "more")
    assert here.metrics.stat().st_ino == file, "the new lines were appended"
    for rolled_back in (lines(range(2)) + lines(range(2, 7), time=2.0), lines(range(2))):
        record(job, rolled_back)
        watcher.refresh()
        assert here.metrics.read_text() == rolled_back
    end(job)
    watcher.refresh()
    assert here.log.exists() and (here.folder / "exit.json").exists() and not watcher.busy


def test_a_study_takes_one_request_per_host_and_none_once_it_is_here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    jobs, asked, run = [job_on(tmp_path, ["ab"[number % 2]], f"job{number}") for number in range(20)], [], Reachable.run
    monkeypatch.setattr(Reachable, "run", lambda host, argv, *more: asked.append(argv[3]) or run(host, argv, *more))
    for job in jobs:
        record(job, lines(range(1, 2), "evaluation"), job.job_name)
        end(job)
    watcher = Watcher(jobs)
    for each in (watcher, watcher, Watcher(jobs)):
        each.refresh()
    assert sorted(asked) == ["look", "look", "records", "records"]
    assert all(job.paths.process("ps").training_perf.read_text() == job.job_name for job in jobs)


def test_a_large_answer_ends_after_a_whole_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    jobs = [job_on(tmp_path, ["a"], name) for name in ("first", "second")]
    for job in jobs:
        record(job, lines(range(3)))
    folders = [str(job.at(job.processes[0]).folder) for job in jobs]
    monkeypatch.setattr(agent, "ANSWER_BYTES", 1)
    agent.records_command([json.dumps([folder, False, {}]) for folder in folders])
    assert {folder: list(files) for folder, files in json.loads(capsys.readouterr().out).items()} == {
        folders[0]: ["metrics.jsonl", "training_perf"]
    }


def test_a_host_that_the_job_has_left_overwrites_nothing(tmp_path: Path) -> None:
    job = job_on(tmp_path, ["a"])
    record(job, lines(range(3)))
    seen = [(job, watch.observe([job])[0])]
    ledger.update([replace(job)], resumes=1)
    assert fetch_records(seen) == {} and not job.paths.process("ps").folder.exists()


@pytest.mark.parametrize("loss", ["unreachable", "wiped"])
def test_results_that_cannot_be_fetched_are_an_error(
    loss: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The copy from the middle of the run must not pass for the result."""
    job = job_on(tmp_path, ["a"])
    record(job, lines(range(1, 2), "evaluation"))
    Watcher([job]).refresh()
    record(job, lines(range(1, 3), "evaluation") + lines(range(2, 3), "end"))
    end(job)
    watch.observe([job])
    (tmp_path / "a" / "gone").touch() if loss == "unreachable" else shutil.rmtree(tmp_path / "a" / "job")
    assert called(monkeypatch, "wait", "job") == 104
    reason = "a does not answer" if loss == "unreachable" else "a no longer has them"
    assert f"error: the results of job cannot be fetched: {reason}" in capsys.readouterr().err
    assert called(monkeypatch, "collect", "job") == 104 and reason in capsys.readouterr().err
    assert "ends at step 1" in update_copies_in([job.run_dir])[job.run_dir]
    if loss == "unreachable":
        (tmp_path / "a" / "gone").unlink()
        assert called(monkeypatch, "wait", "job") == 0
        shutil.rmtree(tmp_path / "a")
        assert called(monkeypatch, "wait", "job") == 0


def test_a_host_that_was_given_up_is_not_reported_as_back(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    job = job_on(tmp_path, ["a", "b"])
    notices = HostNotices([job])
    for host in "ab":
        (tmp_path / host / "gone").touch()
    notices.tell(unreached(watch.observe([job])))
    (tmp_path / "a" / "gone").unlink()
    give_up(ledger.find("job"), "b")  # as another command would
    notices.tell(unreached(watch.observe([job])))
    said = capsys.readouterr().err
    assert "a is back" in said and "b does not answer" in said and "b is back" not in said


def checkpoints(job: Job, rank: int, *steps: int, damaged: bool = False) -> None:
    folder = job.at(job.processes[rank]).folder / "checkpoint"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    for step in steps:
        rest = f"{rank} {step}".encode()
        (folder / f"{step}.checkpoint").write_bytes(b"kuiper\2\2" + hashlib.sha256(rest).digest() + rest + b"!" * damaged)
    if not rank:
        (folder / "evaluations.jsonl").write_text(str(steps))


def copies(job: Job) -> list[str]:
    return sorted(f"{path.parts[-3]}/{path.stem}" for path in job.run_dir.glob("*/checkpoint/*"))


def test_only_a_checkpoint_that_all_processes_have_replaces_the_copy(tmp_path: Path) -> None:
    """worker_2 has no state."""
    job, told = job_on(tmp_path, ["a", "b", "b"]), list[str]()
    watcher = Watcher([job], tell=told.append, checkpoints=True)
    record(job, lines(range(1, 11)))
    checkpoints(job, 0, 10)
    watcher.refresh()
    assert copies(job) == [], "worker_1 may still be writing its first"
    record(job, lines(range(1, 21)))
    checkpoints(job, 0, 10, 20)
    checkpoints(job, 1, 10)
    watcher.refresh()
    assert copies(job) == ["ps/10", "ps/evaluations", "worker_1/10"]
    checkpoints(job, 1, 10, 20, damaged=True)
    watcher.refresh()
    assert copies(job) == ["ps/10", "ps/evaluations", "worker_1/10"] and "20.checkpoint is damaged" in told[0]
    checkpoints(job, 1, 10, 20)
    watcher.refresh()
    assert copies(job) == ["ps/20", "ps/evaluations", "worker_1/20"]
    assert (job.run_dir / "worker_1/checkpoint/20.checkpoint").read_bytes().endswith(b"1 20")
    assert not [*tmp_path.rglob(".held"), *tmp_path.rglob(".incoming")]


def test_a_slow_checkpoint_does_not_hold_up_a_recovery(tmp_path: Path) -> None:
    job = job_on(tmp_path, ["a"])
    record(job, lines(range(1, 11)))
    checkpoints(job, 0, 10)
    watcher = Watcher([job], checkpoints=True)
    watcher.fetcher.copy_timeout = 0.0
    end(job)
    with names_locked({".fetch_checkpoints"}):
        watcher.refresh()
        assert watcher.busy and copies(job) == []
    wait_for(lambda: watcher.refresh() and not watcher.busy)
    assert copies(job) == ["ps/10", "ps/evaluations"]


def test_a_run_directory_that_the_host_shares_is_left_alone(tmp_path: Path) -> None:
    job = job_on(tmp_path, ["a"])
    shutil.move(tmp_path / "a" / "job" / "ps", job.run_dir)
    ledger.update([job], host_runs=[replace(job.host_runs[0], run_dir=str(job.run_dir))])
    record(job, lines(range(1, 25)) + '{"event": "st')
    checkpoints(job, 0, 10, 20)
    before = {path: (path.stat().st_ino, path.stat().st_size) for path in job.run_dir.glob("ps/**/*")}
    Watcher([job], checkpoints=True).refresh()
    assert {path: (path.stat().st_ino, path.stat().st_size) for path in job.run_dir.glob("ps/**/*")} == before


def test_a_copy_that_lacks_the_checkpoint_of_one_process_is_completed(tmp_path: Path) -> None:
    job = job_on(tmp_path, ["a", "b"])
    record(job, lines(range(1, 11)))
    for rank in (0, 1):
        checkpoints(job, rank, 10)
    shutil.copytree(job.at(job.processes[0]).folder / "checkpoint", job.run_dir / "ps" / "checkpoint")  # an interrupted fetch
    Watcher([job], checkpoints=True).refresh()
    assert copies(job) == ["ps/10", "ps/evaluations", "worker_1/10"]


def test_the_watcher_replaces_a_given_up_host_if_no_resume_follows(tmp_path, monkeypatch):
    job, told, now = job_on(tmp_path, ["a"]), [], 1000.0
    monkeypatch.setattr(recover, "time", SimpleNamespace(monotonic=lambda: now))
    recovery = recover.Recovery([job], in_background=True)
    give_up([job], "a")
    (tmp_path / "a" / "gone").touch()
    for pause, looks_for_host in ((0, False), (59, False), (2, True)):
        now += pause
        recovery.act([(job, *watch.observe([job], detailed=True))], told.append, told.append)
        assert recovery.busy and any("--spare" in line for line in told) == looks_for_host


@pytest.mark.parametrize(("copy", "on_host", "expected"), [
    ({"checksum": "a"}, {"checksum": "a"}, None),
    ({"checksum": "a"}, {"checksum": "b"}, 22),
    ({"checksum": "a"}, {"checksum": "b", "step": 20}, 20),
    ({}, {}, None),  # Code from before 0.9.0 writes no checksum.
    ({}, {"scores": {"loss": 2.0}}, 22),
])
def test_a_model_can_be_replaced_without_a_later_step(copy, on_host, expected, tmp_path):
    job, about = job_on(tmp_path, ["a"]), {"step": 22, "scores": {"loss": 1.0}}
    (job.at(job.processes[0]).folder / "model.json").write_text(json.dumps(about | on_host))
    end(job)
    Watcher([job]).refresh()
    (job.run_dir / "ps" / "model.json").write_text(json.dumps(about | copy))
    assert replaced_at(job.run_dir / "ps") == expected
