"""Warnings of processes' logs, as who follows a job is told of them."""

import io
import json
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console
from rich.progress import Progress

from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.cluster.runs.states import State
from kuiper.display.follow import Bar, Lines, Silent, follow
from kuiper.display.log_warnings import MAX_SHOWN, LogWarnings, study_lines
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess


@pytest.fixture
def job(tmp_path: Path) -> Job:
    """A job of two processes that have ended, with logs."""
    processes = [PlacedProcess("ps", "localhost"), PlacedProcess("worker_1", "localhost", 1)]
    job = Job(tmp_path, "job", "run-id", "cluster", 0.0, 1.0, processes, [HostRun(Address("localhost"), str(tmp_path))])
    for process in processes:
        job.paths.process(process.name).folder.mkdir()
        ended = {"code": 0, "signal": None, "reason": "", "first_error": None, "started": 1.0, "ended": 2.0}
        (tmp_path / process.name / "exit.json").write_text(json.dumps(ended))
    return job


def log(job: Job, process: str, *lines: tuple[int, str]) -> None:
    with job.paths.process(process).log.open("a") as file:
        for level, text in lines:
            file.write(json.dumps({"level": level, "time": "2026-01-01T00:00:00Z", "msg": text, "v": 0}) + "\n")
        file.write("no record of ours: WARN\n")


def test_each_warning_is_told_once(job: Job) -> None:
    log(job, "ps", (30, "training begins"), (40, "3 of 9 images are black"), (50, "an error"), (40, "diverged at step 2: x"))
    log(job, "worker_1", (40, "3 of 9 images are black"), (40, "late: step 3"))
    warnings = LogWarnings(job)
    assert warnings.new() == ["warning of ps: 3 of 9 images are black", "warning of worker_1: late: step 3"]
    assert warnings.new(whole=True) == []
    log(job, "ps", *((40, f"late: step {step}") for step in range(100)))
    told = warnings.new()
    assert len(told) == MAX_SHOWN - 2 + 1 and told[-1] == "more warnings: `kuiper logs run-id --grep WARN`"
    log(job, "ps", (40, "another"))
    assert warnings.new() == []


def test_a_study_shows_each_inference_and_warning_once(job: Job) -> None:
    jobs = [replace(job, run_dir=job.run_dir / name, job_name=name) for name in "abc"]
    for number, each in enumerate(jobs):
        each.paths.process("ps").folder.mkdir(parents=True)
        each.paths.process("ps").log.write_text(json.dumps({"level": 30, "msg": "item 1", "inferred": True}) + "\n")
        log(each, "ps", (30, "training begins"), (40, "diverged at step 2"), *[(40, f"{number} are black")] * number)
    assert list(study_lines(jobs, "study")) == ["inferred: item 1", "warning (b; similar in 1 more): 1 are black"]


def test_a_resumed_job_tells_of_its_new_attempt_alone(job: Job) -> None:
    log(job, "ps", (40, "old"))
    warnings = LogWarnings(job).skip()
    log(job, "ps", (40, "new"))
    assert warnings.new() == ["warning of ps: new"]


def test_who_follows_sees_them(job: Job, capsys: pytest.CaptureFixture[str]) -> None:
    log(job, "worker_1", (40, "[x]: `kuiper doctor conf.yml` says more"))
    assert follow(job, Silent()).state is State.SUCCEEDED and capsys.readouterr().err == ""
    follow(job, Lines())
    assert capsys.readouterr().err == "warning of worker_1: [x]: `kuiper doctor conf.yml` says more\n"
    console = Console(file=io.StringIO(), width=200)
    follow(job, Bar(Progress(console=console, auto_refresh=False)))
    assert "warning of worker_1: [x]: `kuiper doctor" in console.file.getvalue()  # type: ignore[attr-defined]


def test_the_latest_progress_of_preparing_data_is_shown(job: Job) -> None:
    log(job, "ps", *((30, f"preparing data: decoding: {done} of 9 samples") for done in (3, 6)))
    warnings = LogWarnings(job)
    assert (warnings.new(), warnings.new()) == (["ps: preparing data: decoding: 6 of 9 samples"], [])
